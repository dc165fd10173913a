from kudu_storage._native.wal.page import SharedPage
from kudu_storage._native.wal.writer import Append, LogWriter

class SharedWriter(LogWriter):
    """The writer of one process of a shared log. Call `share()` first, and then `serve()` in a thread.

    Only a replaced directory poisons it. Any other failure fails the batches in its queue, and later ones are written
    once the log is recovered.
    """

    def share(self, page: SharedPage, lock_fd: int, participant_count_offset: int, participant_number: int) -> None:
        """Append at the page's tail. `lock_fd` is a descriptor of the lock file that nothing else uses."""
    def adopt(self, generation: int, header_after: bytes, codec: int, segment_bytes: int, writer_id: int) -> None:
        """Take over the settings of a generation of the tail, and go on writing."""
    def serve(self, timeout_s: float) -> bool:
        """Write what no thread waits for, and tell readers of the entries of other processes.

        Returns True if the log may need recovery. Nothing is written then until `adopt()` or `fail_queue()`.
        """
    def fail_queue(self, error: int) -> None:
        """Fail the queued batches with this errno, because the log could not be recovered. 0 stands for memory."""
    def release_closed_segment(self) -> None:
        """Close the segment that this process wrote last, if the log has left it. Log GC can then free its space."""
    def request_sync(self) -> None:
        """Queue a sync of what any process has written, if there is something to sync."""
    def wait_for_queue(self, timeout_s: float | None = None, *, refuses_more: bool = False) -> bool:
        """Return whether what is queued now has succeeded or failed in time. `flush()` raises a failure later."""
    def token_of_queue(self) -> Append:
        """Return a token that is settled with the last batch that is queued now."""
    def wait_for_last(self) -> None:
        """Like `wait_for_queue()`, but it raises as `wait_for_ids()`, unless the queued entries were given up."""
    def is_holder_stopped(self) -> bool:
        """Return whether repeated calls have seen the queue wait for a stopped process."""
    def wait_for_ids(self, token: Append) -> None:
        """In an event loop, wait until the token is settled, or raise WaitTimeout if the lock's holder is stopped."""
    def note_given_up(self, token: Append) -> None:
        """Record that a task was cancelled while it awaited the token."""
    @property
    def is_queue_given_up(self) -> bool:
        """Whether that is so for all batches in the queue."""
    @property
    def is_held_up(self) -> bool:
        """Whether the queue waits for another process or for a recovery, and not for its own write."""
    @property
    def is_closed(self) -> bool: ...
    @property
    def blocked_s(self) -> float:
        """For how long queued batches have waited for another process to release the tail."""
