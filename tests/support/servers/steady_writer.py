"""A writer that shows whether an operation on a cluster disturbs its clients."""
import threading
import time

from kudu_servers.local import LocalCluster


class SteadyWriter:
    """Inserts batches of rows into a table with an INT64 key `id`, one batch after the other, within a `with` block.

    At the end of the block it asserts that no write has failed, and that the table has exactly their rows more.
    """

    def __init__(self, cluster: LocalCluster, table: str, *, batch_rows: int = 10, pause_s: float = 0.02) -> None:
        self._client, self._batch_rows, self._pause_s = cluster.connect(), batch_rows, pause_s
        self._table = self._client.table(table)
        self._stopping, self._thread = threading.Event(), threading.Thread(target=self._write)
        self._error: Exception | None = None
        self._row_count = self._count()
        self.longest_write_s = 0.0

    def __enter__(self) -> SteadyWriter:
        self._thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        with self._client:
            if kind is None:
                assert self._error is None, f"a write has failed: {self._error!r}"
                assert self._count() == self._row_count

    def _count(self) -> int:
        return len(self._table.scanner().set_read_mode("snapshot").read_all_tuples())

    def _write(self) -> None:
        session = self._client.new_session(timeout_ms=60_000)
        try:
            while not self._stopping.wait(self._pause_s):
                began = time.monotonic()
                for key in range(self._row_count, self._row_count + self._batch_rows):
                    session.apply(self._table.new_insert({"id": key}))
                session.flush()
                self._row_count += self._batch_rows
                self.longest_write_s = max(self.longest_write_s, time.monotonic() - began)
        except Exception as error:
            self._error = error
