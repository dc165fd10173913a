"""The write side of a log: the append queue, the choice of the group-commit leader, and acknowledgements.

A group is what is queued when a write begins, up to 4 MiB or the end of the segment: one pwritev, one sync. The thread
that writes it ("pumps", in the code) is the group-commit leader. A waiter that finds no leader becomes one; otherwise a
pool thread does. There is one at a time, which keeps the order. Its I/O is in groups.pyx. W1 to W6 are in
docs/internals/log.md.

- written_serial and durable_serial never go back, and durable_serial <= written_serial < next_serial. The indexes of the
  last operation written and durable go with them; they go back only when Raft replaces operations.
- A batch is acknowledged only in order, and (DURABILITY_FSYNC) only after a sync that came after its write (W1).
- After a failed sync, or a failed write other than for want of space, nothing is acknowledged any more (W2).
- Out of space: the file is cut to the last whole entry, and all that is queued fails in order. Appending goes on once a
  call has raised that failure, so no acknowledged entry follows a gap that the program does not know of (W6).
- A segment's name is durable before an entry in it is acknowledged (W4; not for DURABILITY_OS).
- What readers see is one history at any time: operations that a group replaces are void from the moment it is written.
- Making a segment ahead of need never fails the log, and holds no thread that another log needs. There is none when the log
  is closed, poisoned or full, and none for long when it is idle.
- A log whose directory was deleted, or replaced by another, acknowledges nothing more: seen after each sync, by the segment's
  name, and before each new segment, by the directory's lock file. The other directory is not written to.
- In a shared log (sharing.pyx), a failure fails all that is queued, as when space runs out, and the log is recovered before the
  next write. The indexes are those of all processes. The log's append thread, a Python thread, writes in place of the pool.
"""

cdef enum TokenState:
    TOKEN_PENDING = 0
    TOKEN_DONE = 1
    TOKEN_NO_SPACE = 2
    TOKEN_POISONED = 3
    TOKEN_CLOSED = 4

cdef enum AppendStatus:
    APPEND_OK = 0
    APPEND_FULL = 1
    APPEND_POISONED = 2
    APPEND_CLOSED = 3
    APPEND_MUCH = 4             # OK, and the caller should pump: for what is only to be with the kernel, it is the cheapest

cdef extern from "<errno.h>":
    enum: ECANCELED

cdef enum:
    GROUP_BYTES_MAX = 4 << 20
    LINGER_BYTES = 256 << 10            # this much queued is worth a group of its own
    LINGER_US = 1000
    SEAL_PATIENCE_US = 1000000          # for the lock of a shared log; without its footer a segment is only recovered


# -- life --------------------------------------------------------------------------------------------------------------
cdef void core_release(LogCore* core) noexcept nogil:
    cdef Batch* batch
    if kudu_add(&core.references, -1) != 0:
        return
    while core.queue_first != NULL:
        batch = core.queue_first
        core.queue_first = batch.next
        batch_release(batch)
    cache_clear(&core.cache)
    epoch_release(core.epoch)
    epoch_release(core.unreported)
    if core.fd >= 0:
        core.ops.close(core.disk, core.fd)
    if core.ahead.fd >= 0:
        core.ops.close(core.disk, core.ahead.fd)
    _drop_listeners(core, False, -1)
    truncations_release(core.truncations)
    pthread_mutex_destroy(&core.mutex)
    pthread_cond_destroy(&core.progress)
    pthread_cond_destroy(&core.work)
    free(core.directory)
    free(core.header_before)
    free(core.header_after)
    free(core.scratch)
    index_drop(core)
    detach_manifest(core)
    free(core)


cdef inline bint _is_shared(const LogCore* core) noexcept nogil:
    return core.sharing.page != NULL


cdef void core_lock(LogCore* core) noexcept nogil:
    """Takes the mutex. In a shared log, what readers see is then up to date with the other processes."""
    pthread_mutex_lock(&core.mutex)
    if _is_shared(core):
        follow_page(core)


# -- appending ---------------------------------------------------------------------------------------------------------
cdef inline bint _can_pump(const LogCore* core) noexcept nogil:
    """Whether a thread would find something that it can write. Call with the mutex held."""
    return not core.pumping and core.queue_first != NULL and not core.sharing.needs_append_thread


cdef inline bint _is_much(const LogCore* core) noexcept nogil:
    """Worth a group that no thread waits for yet. One batch alone is not: its appender may be about to wait, and write it."""
    return core.queued_bytes >= LINGER_BYTES and core.queue_first != core.queue_last


cdef inline bint _is_wanted(const LogCore* core) noexcept nogil:
    """Whether what is queued is to be written without a reason from elsewhere. Call with the mutex held."""
    return core.queue_first != NULL and core.queue_first.serial <= core.eager_serial


cdef inline int64_t core_evictable(const LogCore* core) noexcept nogil:
    """Return up to which index the files have what the cache has. Call with the mutex held."""
    return min(core.written_index, core.unreplaced_index) if core.replacing_serial > core.written_serial else core.written_index


cdef AppendStatus core_append(LogCore* core, Batch* batch, bint schedule) noexcept nogil:
    """Queues the batch (takes over the reference) and gives it its indexes; `schedule`: let the pool write it some time."""
    cdef size_t size = batch_memory(batch)
    if core.poison_errno:
        return APPEND_POISONED
    if core.closing:
        return APPEND_CLOSED
    if core.queued_bytes and core.queued_bytes + size > core.queued_bytes_max:
        return APPEND_FULL
    batch.serial = core.next_serial
    core.next_serial += 1
    if batch.ids != NULL:
        if not batch.ids.is_given:
            core.sharing.queued_count += batch.count
            kudu_add(&core.next_index, batch.count)
    elif batch.kind == ENTRY_REPLICATE:
        if batch.first_index < core.next_index:
            core.unreplaced_index = min(batch.first_index - 1, core.unreplaced_index) \
                if core.replacing_serial > core.written_serial else batch.first_index - 1
            core.replacing_serial = batch.serial
        kudu_store(&core.next_index, batch.first_index + batch.count)
        core.term = batch.term
        core.last_term = batch.term
        cache_put(&core.cache, batch)
        cache_trim(&core.cache, core_evictable(core))
    batch.next = NULL
    if core.queue_last == NULL:
        core.queue_first = batch
    else:
        core.queue_last.next = batch
    core.queue_last = batch
    core.queued_bytes += size
    if schedule:
        core.eager_serial = batch.serial
        core_schedule(core)
        if _is_much(core):
            if core.durability == DURABILITY_OS and core.event_fd < 0 and not core.pumping:
                return APPEND_MUCH
            pthread_cond_signal(&core.work)
    return APPEND_OK


cdef TokenState core_token_state(LogCore* core, const Epoch* epoch, int64_t serial, int64_t index) noexcept nogil:
    """Of the batch with this serial; without an epoch, of the operation `index`, by any appender. Call with the mutex held."""
    # What an interval had not synced before the log was poisoned is not known to be on the disk.
    cdef bint fsync = core.durability == DURABILITY_FSYNC \
        or (core.durability == DURABILITY_INTERVAL and core.poison_errno != 0)
    if epoch == NULL:
        if index <= (core.durable_index if fsync else core.written_index):
            return TOKEN_DONE
    else:
        if epoch.ended and serial > epoch.last_serial:
            return TOKEN_NO_SPACE
        if serial <= (core.durable_serial if fsync else core.written_serial):
            return TOKEN_DONE
    if core.poison_errno:
        return TOKEN_POISONED
    return TOKEN_CLOSED if core.closed else TOKEN_PENDING


# -- pumping -----------------------------------------------------------------------------------------------------------
cdef void _poison(LogCore* core, int error, const char* what) noexcept nogil:
    """Call with the mutex held. In a shared log, only the group-commit leader calls it."""
    if _is_shared(core) and error != ESTALE:
        core.poison_what = what
        if core.queue_first != NULL:
            _fail_queue(core, error if error else EIO)
    elif core.poison_errno == 0:
        core.poison_errno = error if error else EIO
        core.poison_what = what
        if error == ESTALE:
            core.poison_what = b"the log's directory was deleted or replaced while the log was open"


cdef void _take_group(LogCore* core, Group* group) noexcept nogil:
    """What is queued now, as far as one write goes. Call with the mutex held; the queue keeps it until it is done."""
    cdef Batch* batch = core.queue_first
    cdef size_t bytes = 0
    group.count = 0
    while batch != NULL and group.count < GROUP_BATCHES_MAX and (bytes == 0 or bytes + batch.body_bytes <= GROUP_BYTES_MAX):
        bytes += batch.body_bytes + ENTRY_HEADER_BYTES
        group.batches[group.count] = batch
        group.count += 1
        batch = batch.next


cdef void _fail_queue(LogCore* core, int error) noexcept nogil:
    """All that is queued is not in the log, because of a shortage. Call with the mutex held."""
    cdef Batch* batch
    cdef Epoch* fresh = <Epoch*> calloc(1, sizeof(Epoch))
    if fresh == NULL:
        core.poison_errno, core.poison_what = EIO, b"ran out of memory while failing the queued batches"
        return
    fresh.references = 1
    core.epoch.error = error
    core.epoch.last_serial = core.written_serial
    core.epoch.last_index = core.written_index
    core.epoch.ended = 1
    epoch_release(core.unreported)
    core.unreported, core.epoch = core.epoch, fresh
    while core.queue_first != NULL:
        batch = core.queue_first
        core.queue_first = batch.next
        core.queued_bytes -= batch_memory(batch)
        batch_release(batch)
    core.queue_last = NULL
    core.sharing.queued_count = 0
    core.next_serial = core.written_serial + 1      # the tokens of before are told apart by their epoch
    core.eager_serial = core.replacing_serial = core.written_serial
    kudu_store(&core.next_index, core.written_index + 1)
    core.last_term = core.written_term
    # By serial, not by index: a replacement has the index of what is in the log.
    cache_drop_unwritten(&core.cache, core.written_serial)
    core.refusals += 1
    core.refusal_errno = error
    if is_no_space(-error):
        core.no_space_count += 1


cdef Epoch* core_take_unreported(LogCore* core, const Epoch* wanted) noexcept nogil:
    """Take the epoch whose loss no call has raised, with its reference. NULL if there is none, or it is not the wanted one."""
    cdef Epoch* taken = NULL
    pthread_mutex_lock(&core.mutex)
    if wanted == NULL or wanted == core.unreported:
        taken, core.unreported = core.unreported, NULL
    pthread_mutex_unlock(&core.mutex)
    return taken


cdef void _finish_group(LogCore* core, Group* group, bint synced) noexcept nogil:
    """Take the group off the queue, move the indexes and say what it replaced. Call with the mutex held."""
    cdef Batch* batch
    cdef int i
    cdef int64_t last = core.written_index, serial = core.written_serial
    for i in range(group.count):
        batch = core.queue_first
        core.queue_first = batch.next
        core.queued_bytes -= batch_memory(batch)
        core.bytes_written += group.sizes[i]
        if batch.kind == ENTRY_REPLICATE:
            if batch.first_index <= last and core.truncations != NULL:
                truncations_add(core.truncations, batch.first_index - 1)
            last = batch.first_index + batch.count - 1
            core.written_term = batch.term
        serial = batch.serial
        batch_strip(batch)
        batch_release(batch)
    if core.queue_first == NULL:
        core.queue_last = NULL
    core.written_index = last
    core.written_serial = serial
    if synced:
        _note_durable(core)
    core.groups += 1
    core.batches_written += group.count
    cache_trim(&core.cache, core_evictable(core))


cdef void _finish_shared_group(LogCore* core, Group* group) noexcept nogil:
    """Like _finish_group(). The cache gets the batches as they were written, unless they were truncated meanwhile."""
    cdef Batch* batch
    cdef int i
    follow_page(core)
    for i in range(group.count):
        batch = core.queue_first
        core.queue_first = batch.next
        core.queued_bytes -= batch_memory(batch)
        core.written_serial = batch.serial
        if not batch.ids.is_given:
            core.sharing.queued_count -= batch.count
        if batch.kind == ENTRY_REPLICATE and not batch.ids.is_refused and core.sharing.history == core.sharing.cached_history:
            batch_strip(group.batches[i])
            cache_put(&core.cache, group.batches[i])
        batch_release(batch)
    if core.queue_first == NULL:
        core.queue_last = NULL
    core.durable_serial = core.written_serial       # The page says what is durable. This only settles the tokens.
    cache_trim(&core.cache, core_evictable(core))


cdef void _note_durable(LogCore* core) noexcept nogil:
    """All that is written is synced. Call with the mutex held."""
    if _is_shared(core):
        return
    core.durable_index = core.written_index
    core.durable_term = core.written_term
    core.durable_serial = core.written_serial


cdef void _show(LogCore* core) noexcept nogil:
    """Let readers see the segment as it is now. The group-commit leader calls it with the mutex held."""
    if _is_shared(core):
        follow_page(core)
        return
    if core.fd < 0 or core.segment_entries == 0:
        core.seen_since_us = 0
    elif core.seen_since_us == 0 or core.seen_sequence != core.sequence:
        core.seen_since_us = monotonic_us()
    core.seen_open = core.fd >= 0
    core.seen_sequence = core.sequence
    core.seen_offset = core.offset
    core.seen_min_index = core.segment_min_index
    core.seen_replacements = core.segment_replacements


cdef void _drop_listeners(LogCore* core, bint settled_only, int fd) noexcept nogil:
    """Tell and free those that need not wait any more; or only free those with this eventfd, -1: all."""
    cdef Listener** place = &core.listeners
    cdef Listener* listener
    cdef uint64_t one = 1
    while place[0] != NULL:
        listener = place[0]
        if settled_only:
            if core_token_state(core, listener.epoch, listener.serial, listener.index) == TOKEN_PENDING:
                place = &listener.next
                continue
            c_write(listener.fd, &one, 8)
        elif fd >= 0 and listener.fd != fd:
            place = &listener.next
            continue
        place[0] = listener.next
        free(listener)


cdef bint core_listen(LogCore* core, Listener* listener) noexcept nogil:
    """Whether there is nothing to wait for; else `listener` is the core's, which frees it. Call with the mutex held."""
    if core_token_state(core, listener.epoch, listener.serial, listener.index) != TOKEN_PENDING:
        return True
    if listener.epoch == NULL:
        _wake_append_thread(core)
    listener.next = core.listeners
    core.listeners = listener
    return False


cdef void core_forget(LogCore* core, int fd) noexcept nogil:
    """All listeners with this eventfd."""
    pthread_mutex_lock(&core.mutex)
    _drop_listeners(core, False, fd)
    pthread_mutex_unlock(&core.mutex)


cdef void _wake_settled(LogCore* core) noexcept nogil:
    cdef Sleeper** place = &core.sleepers
    cdef Sleeper* settled = NULL
    cdef Sleeper* sleeper
    while place[0] != NULL:
        sleeper = place[0]
        sleeper.state = core_token_state(core, sleeper.epoch, sleeper.serial, sleeper.index)
        if sleeper.state == TOKEN_PENDING:
            place = &sleeper.next
        else:
            place[0] = sleeper.next
            sleeper.next, settled = settled, sleeper
    if settled != NULL:
        wake_sleepers(settled)


cdef void _wake_next_leader(LogCore* core) noexcept nogil:
    """The group-commit leader has finished. Call with the mutex held."""
    cdef Sleeper* sleeper = core.sleepers
    if core.sync_waiters:
        pthread_cond_broadcast(&core.progress)
    if sleeper != NULL and _can_pump(core):
        core.sleepers, sleeper.next = sleeper.next, NULL
        wake_sleepers(sleeper)


cdef void _announce(LogCore* core) noexcept nogil:
    """Wake the waiting threads. Call with the mutex held."""
    cdef uint64_t one = 1
    if core.listeners != NULL:
        _drop_listeners(core, True, -1)
    _wake_settled(core)
    if core.sync_waiters:
        pthread_cond_broadcast(&core.progress)
    if core.async_waiters and core.event_fd >= 0:
        core.async_waiters = 0          # signalled once; the event loop asks again if it still waits
        c_write(core.event_fd, &one, 8)


cdef void core_pump(LogCore* core) noexcept nogil:
    """Writes what is queued now, in groups, unless another thread pumps. Never fails: what fails is noted."""
    pthread_mutex_lock(&core.mutex)
    if _can_pump(core):
        _pump(core, core.next_serial - 1)
    pthread_mutex_unlock(&core.mutex)


cdef void _note_failed_write(LogCore* core, int64_t status) noexcept nogil:
    if is_shortage(status):
        if core.unsynced_since_us == 0 and core.durability != DURABILITY_OS:
            _note_durable(core)     # the cut was synced, and all before it
        _fail_queue(core, ENOMEM if status == OUT_OF_MEMORY else <int> -status)
    else:
        _poison(core, <int> -status, b"a write failed")


cdef void _write_group(LogCore* core) noexcept nogil:
    """Write, sync and settle what is queued. The group-commit leader calls it with the mutex held, and releases that meanwhile."""
    cdef Group group
    cdef int64_t status
    cdef int synced = 0
    _take_group(core, &group)
    pthread_mutex_unlock(&core.mutex)
    status = write_group(core, &group)
    if status == 0:
        synced = sync_group(core)
    pthread_mutex_lock(&core.mutex)
    if status < 0:
        _note_failed_write(core, status)
    elif synced < 0:
        _poison(core, -synced, b"a sync failed")
    else:
        _finish_group(core, &group, core.unsynced_since_us == 0 and core.durability != DURABILITY_OS)
        ahead_want(core)


cdef bint _write_shared_group(LogCore* core) noexcept nogil:
    """Like _write_group(). Returns False if the group has to wait for another process or for the append thread."""
    cdef Group group
    cdef int64_t status
    cdef int synced = 0
    _take_group(core, &group)
    pthread_mutex_unlock(&core.mutex)
    status = write_shared(core, &group)
    if status == 0 and (core.durability == DURABILITY_FSYNC or core.unsynced_since_us and (
            group.batches[0].count == 0 or monotonic_us() - core.unsynced_since_us >= core.interval_us)):
        synced = sync_shared(core)
    pthread_mutex_lock(&core.mutex)
    if _is_postponed(core, status):
        return False
    if status < 0:
        follow_page(core)
        _note_failed_write(core, status)
        return True
    if synced < 0:
        _poison(core, -synced, b"a sync failed")
    else:
        _finish_shared_group(core, &group)
    release_group(&group, 0, group.count)
    return True


cdef bint _is_postponed(LogCore* core, int64_t status) noexcept nogil:
    """Whether a status says to try again later. It wakes the append thread if needed. Call with the mutex held."""
    if status == APPEND_THREAD_IS_NEEDED:
        core.sharing.needs_append_thread = True
        _wake_append_thread(core)
        pthread_cond_signal(&core.work)
    return status == APPEND_THREAD_IS_NEEDED or status == LOCK_IS_BUSY


cdef void _pump(LogCore* core, int64_t last_serial) noexcept nogil:
    """core_pump() when no thread pumps. Call with the mutex held; it is free while the disk is at work.

    Up to the group that has the batch `last_serial`: no thread writes for others for ever. What came meanwhile is the pool's.
    """
    cdef int64_t refusals = core.refusals
    cdef bint goes_on = True
    core.pumping = True
    while goes_on and core.queue_first != NULL and core.queue_first.serial <= last_serial and core.poison_errno == 0:
        if _is_shared(core):
            goes_on = _write_shared_group(core)
        else:
            _write_group(core)
        _show(core)
        _announce(core)
        if core.roll_sequence:
            _roll(core)
    core.pumping = False
    if _is_shared(core):
        follow_page(core)
    if core.unsynced_since_us and core.poison_errno == 0:
        _sync_in_time(core)
    if core.poison_errno:
        _announce(core)
    _wake_next_leader(core)
    if _is_wanted(core) and core.poison_errno == 0 and not core.closing:
        core_schedule(core)
    if core.refusals != refusals or core.poison_errno:
        ahead_drop(core)           # its space may be what is wanted
    elif core.fd >= 0 and core.allocated - core.offset > FIRST_ALLOCATION and not core.closing:
        watch_idle(core)


cdef void _roll(LogCore* core) noexcept nogil:
    """Close the segment that core_roll() asked for. The group-commit leader calls it with the mutex held."""
    cdef int status = 0
    cdef int64_t sequence = core.roll_sequence
    if core.seen_since_us and core.seen_sequence == sequence and core.poison_errno == 0:
        pthread_mutex_unlock(&core.mutex)
        status = close_shared_segment(core, sequence) if _is_shared(core) else close_segment(core)
        pthread_mutex_lock(&core.mutex)
        if _is_postponed(core, status):
            status = -EAGAIN
        elif status < 0 and not is_shortage(status):
            _poison(core, -status, b"closing the segment failed")
        elif core.durability != DURABILITY_OS:
            _note_durable(core)
        _show(core)
    core.roll_errno = -status
    core.roll_sequence = 0
    _announce(core)


cdef int core_roll(LogCore* core, int64_t sequence, int64_t slice_us) noexcept nogil:
    """Closes the segment `sequence` if it is open and has entries, or lets the group-commit leader do so. Returns 0
    when there is nothing more to do, 1 if the leader has not done it within `slice_us`, or -errno if there is no
    space for the footer.
    """
    cdef timespec until = timespec_of(monotonic_us() + slice_us)
    cdef int status = 0
    cdef bint asked = False
    core_lock(core)
    while status == 0 and core.seen_since_us and core.seen_sequence == sequence and core.poison_errno == 0:
        if asked and core.roll_sequence == 0 and core.roll_errno:
            status = 1 if core.roll_errno == EAGAIN else -core.roll_errno
        elif core.pumping or core.closing:
            # A busy log may never be without a leader, so the leader does it between two groups.
            core.roll_sequence, asked = sequence, True
            core.sync_waiters += 1
            status = pthread_cond_timedwait(&core.progress, &core.mutex, &until) != 0
            core.sync_waiters -= 1
        else:
            core.roll_sequence, asked = sequence, True
            core.pumping = True
            _roll(core)
            core.pumping = False
            _let_others_pump(core)
            if core.poison_errno:
                ahead_drop(core)
    pthread_mutex_unlock(&core.mutex)
    return status


# -- in threads of the pool --------------------------------------------------------------------------------------------
cdef void _work(Job* job) noexcept nogil:
    """Has a reference to the log."""
    cdef LogCore* core = <LogCore*> job.owner
    if job == &core.queue_job:
        _serve(core, INT64_MAX)
    elif job == &core.sync_job:
        _sync_late(core)
    elif job == &core.idle_job:
        _rest(core)
    else:
        _serve_ahead(core)
    core_release(core)


cdef void core_schedule(LogCore* core) noexcept nogil:
    """Call with the mutex held."""
    if core.scheduled:
        return
    core.scheduled = True
    if _is_shared(core):
        _wake_append_thread(core)
        return
    core_retain(core)
    if not pool_run(&core.queue_job):
        # The caller that waits writes; the next append tries again.
        core.scheduled = False
        kudu_add(&core.references, -1)


cdef void _sync_in_time(LogCore* core) noexcept nogil:
    """DURABILITY_INTERVAL: let the pool sync what was just written, if no other group does. Call with the mutex held."""
    if not core.sync_job.listed:
        core.sync_job.listed = True
        core_retain(core)
        pool_run_at(&core.sync_job, core.unsynced_since_us + core.interval_us)


cdef void _serve_ahead(LogCore* core) noexcept nogil:
    pthread_mutex_lock(&core.mutex)
    core.ahead_job.listed = False
    ahead_make(core, True)
    pthread_mutex_unlock(&core.mutex)


cdef void _serve(LogCore* core, int64_t until_us) noexcept nogil:
    """Write what the log has queued, a moment later, for there may be more by then; stay until nothing comes any more.

    A caller that waits for each of its batches writes it by itself. To come back for each would cost more than writing it.
    """
    cdef timespec until
    cdef int64_t mark
    cdef bint wanted
    pthread_mutex_lock(&core.mutex)
    while (core.poison_errno == 0 and not core.sharing.needs_append_thread
           and (until_us == INT64_MAX or monotonic_us() < until_us)):
        wanted = core.urgent or core.closing or _is_much(core)
        if core.pumping or not wanted:
            mark = core.next_serial
            until = timespec_of(monotonic_us() + LINGER_US)
            pthread_cond_timedwait(&core.work, &core.mutex, &until)
            if not _is_wanted(core) and core.next_serial == mark:
                break
            wanted = core.urgent or core.closing or _is_much(core) or pool_is_wanted()
            if not wanted and (core.pumping or core.queue_first == NULL or core.queue_first.serial >= mark):
                continue            # what was queued then is written, or another thread writes it
        if not _can_pump(core) or not (core.closing or _is_wanted(core)):
            # If another thread is writing, it reschedules the log itself when something is left.
            break
        core.urgent = False
        _pump(core, core.next_serial - 1)
        # An event loop writes its short batches itself, but not while this thread has the log (LogWriter.write_here).
        if pool_is_wanted() or (core.durability == DURABILITY_OS and core.event_fd >= 0 and not _is_wanted(core)):
            break
    core.scheduled = False
    if _is_wanted(core) and not core.pumping and core.poison_errno == 0:
        core_schedule(core)         # behind the others
    pthread_mutex_unlock(&core.mutex)


cdef void _sync_late(LogCore* core) noexcept nogil:
    """DURABILITY_INTERVAL: sync what the last group left unsynced."""
    cdef int status
    pthread_mutex_lock(&core.mutex)
    core.sync_job.listed = False
    # A group-commit leader that is at work lists the log again, if it leaves something unsynced.
    if not core.pumping and core.unsynced_since_us and core.poison_errno == 0:
        core.pumping = True
        pthread_mutex_unlock(&core.mutex)
        status = sync_shared(core) if _is_shared(core) else sync_segment(core)
        pthread_mutex_lock(&core.mutex)
        core.pumping = False
        if status < 0:
            _poison(core, -status, b"a sync failed")
        else:
            _note_durable(core)
        _announce(core)
        _let_others_pump(core)
        if core.poison_errno:
            ahead_drop(core)
    pthread_mutex_unlock(&core.mutex)


cdef void _let_others_pump(LogCore* core) noexcept nogil:
    """Threads that came meanwhile found this one at work, and left or wait. Call with the mutex held."""
    _wake_next_leader(core)
    if _is_wanted(core):
        core_schedule(core)


cdef void _rest(LogCore* core) noexcept nogil:
    """A log in which no group was written for a while holds no more space than a new one."""
    cdef int64_t keep
    pthread_mutex_lock(&core.mutex)
    core.idle_job.listed = False
    if _is_shared(core) and not core.closing:       # The page goes with the writer.
        follow_page(core)
    if core.closing or core.poison_errno:
        pass
    elif core.pumping or core.queue_first != NULL or core.groups != core.idle_groups:
        watch_idle(core)
    elif _is_shared(core):
        core.pumping, keep = True, core.groups
        pthread_mutex_unlock(&core.mutex)
        trim_shared_segment(core, keep)
        pthread_mutex_lock(&core.mutex)
        core.pumping = False
        _let_others_pump(core)
    else:
        core.ahead.tried_sequence = 0
        ahead_drop(core)
        # `ahead_drop` may have released the mutex, so the state is looked at again.
        keep = core.offset + FIRST_ALLOCATION
        if not core.pumping and core.queue_first == NULL and core.fd >= 0 and core.poison_errno == 0:
            core.calm_offset = core.offset
            if core.allocated > keep:
                core.pumping = True
                pthread_mutex_unlock(&core.mutex)
                cut_segment(core, keep)         # if it fails the space stays allocated, which does no harm
                pthread_mutex_lock(&core.mutex)
                core.pumping = False
                _let_others_pump(core)
        if core.ahead.state != AHEAD_NONE:
            watch_idle(core)
    pthread_mutex_unlock(&core.mutex)


# -- the append thread of a shared log ---------------------------------------------------------------------------------
cdef void _wake_append_thread(LogCore* core) noexcept nogil:
    if _is_shared(core):
        interrupt_event(&core.sharing.page.acknowledged, core.sharing.wake_bit)


cdef void _wait_for_page(LogCore* core, uint32_t seen, bint is_reading, int64_t until_us) noexcept nogil:
    """Wait for _wake_append_thread(), and if `is_reading` for any process's entries. Call with the mutex held."""
    pthread_mutex_unlock(&core.mutex)
    wait_for_event(&core.sharing.page.acknowledged, seen, core.sharing.wake_bit | (EVERY_WAITER if is_reading else 0), until_us)
    pthread_mutex_lock(&core.mutex)


cdef bint core_keep(LogCore* core, int64_t until_us) noexcept nogil:
    """This, core_adopt() and core_fail_queue() are for a shared log, and are documented in the stub."""
    cdef uint32_t seen
    cdef bint is_needed
    pthread_mutex_lock(&core.mutex)
    while not core.closed and not core.sharing.needs_append_thread and monotonic_us() < until_us:
        seen = load_acquire(&core.sharing.page.acknowledged)
        if core.listeners != NULL:
            follow_page(core)
            _drop_listeners(core, True, -1)
        if core.scheduled:
            pthread_mutex_unlock(&core.mutex)
            _serve(core, until_us)
            pthread_mutex_lock(&core.mutex)
        else:
            _wait_for_page(core, seen, core.listeners != NULL, until_us)
    is_needed = core.sharing.needs_append_thread
    pthread_mutex_unlock(&core.mutex)
    return is_needed


cdef void _wait_for_leader(LogCore* core) noexcept nogil:
    while core.pumping and not core.closed:
        core.sync_waiters += 1
        pthread_cond_wait(&core.progress, &core.mutex)
        core.sync_waiters -= 1


cdef uint8_t* core_adopt(LogCore* core, int64_t generation, uint8_t* header_after, size_t header_after_bytes, int codec,
                         int64_t segment_bytes, uint64_t writer_id) noexcept nogil:
    """Returns the header that it replaced."""
    pthread_mutex_lock(&core.mutex)
    core.sharing.needs_append_thread = True        # No new leader begins, so the wait ends.
    _wait_for_leader(core)
    if not core.closed:
        core.header_after, header_after = header_after, core.header_after
        core.header_after_bytes, core.codec, core.segment_bytes = header_after_bytes, codec, segment_bytes
        core.sharing.generation, core.sharing.needs_append_thread = generation, False
        core.writer_id, core.index_count = writer_id, 0
        index_drop(core)                    # A truncation may have removed its chunk.
        follow_page(core)
        core.urgent = core.queue_first != NULL
        _let_others_pump(core)
    pthread_mutex_unlock(&core.mutex)
    return header_after


cdef void core_fail_queue(LogCore* core, int error, const char* what) noexcept nogil:
    pthread_mutex_lock(&core.mutex)
    _wait_for_leader(core)
    if not core.closed:
        follow_page(core)
        _poison(core, error, what)
    core.sharing.needs_append_thread = False
    _announce(core)
    pthread_mutex_unlock(&core.mutex)


cdef void _close_shared(LogCore* core, bint seal) noexcept nogil:
    """Sync what this process wrote, and with `seal` close the segment. The page tells of a failure."""
    cdef int64_t until_us = monotonic_us() + SEAL_PATIENCE_US
    if core.poison_errno == 0:
        if core.unsynced_since_us:
            sync_shared(core)
        while seal and close_shared_segment(core, 0) == LOCK_IS_BUSY and monotonic_us() < until_us:
            pass
    forget_segment(core)


# -- waiting -----------------------------------------------------------------------------------------------------------
cdef TokenState core_wait(LogCore* core, const Epoch* epoch, int64_t serial, int64_t index, int64_t deadline_us,
                          int64_t slice_us) noexcept nogil:
    """Until the operation is acknowledged or failed, the deadline (monotonic) has passed, or so long; pumps if no thread does."""
    cdef int64_t now_us, slice_end_us = 0
    cdef TokenState state
    cdef Sleeper sleeper
    cdef bint wrote = False, is_following = epoch == NULL and _is_shared(core)
    cdef uint32_t seen = 0
    pthread_mutex_lock(&core.mutex)
    while True:
        if is_following and not core.closed:
            seen = load_acquire(&core.sharing.page.acknowledged)
            follow_page(core)
        state = core_token_state(core, epoch, serial, index)
        if state != TOKEN_PENDING:
            break
        if not wrote and _can_pump(core):
            _pump(core, core.next_serial - 1 if epoch == NULL else serial)
            wrote = True
            continue
        wrote = False
        now_us = monotonic_us()
        if slice_end_us == 0:
            slice_end_us = min(deadline_us, now_us + slice_us)
        if now_us >= slice_end_us:
            break
        if _can_pump(core):
            continue
        if is_following:
            _wait_for_page(core, seen, True, slice_end_us)
            continue
        sleeper.epoch, sleeper.serial, sleeper.index, sleeper.state = epoch, serial, index, TOKEN_PENDING
        sleep_until(core, &sleeper, slice_end_us)
        if sleeper.state != TOKEN_PENDING:
            return <TokenState> sleeper.state
        pthread_mutex_lock(&core.mutex)
    pthread_mutex_unlock(&core.mutex)
    return state


cdef int core_close(LogCore* core, bint seal) noexcept nogil:
    """Write what is queued, sync, and (seal) close the segment with a footer. 0 or -errno. Call once."""
    cdef int status = 0
    cdef bint synced = False, gone
    pthread_mutex_lock(&core.mutex)
    core.closing = True
    pthread_cond_signal(&core.work)
    # Not every group-commit leader empties the queue: one may only owe a sync.
    while core.pumping or (core.queue_first != NULL and core.poison_errno == 0):
        if not core.pumping:
            if _is_shared(core):        # Its caller has waited for the queue, which another process can hold up for ever.
                _poison(core, ECANCELED, b"the log was closed")
            else:
                _pump(core, INT64_MAX)
            continue
        core.sync_waiters += 1
        pthread_cond_wait(&core.progress, &core.mutex)
        core.sync_waiters -= 1
    core.pumping = True             # for good: no thread writes any more
    ahead_drop(core)
    while core.ahead.state != AHEAD_NONE:
        core.sync_waiters += 1
        pthread_cond_wait(&core.progress, &core.mutex)
        core.sync_waiters -= 1
    pthread_mutex_unlock(&core.mutex)
    if _is_shared(core):
        _close_shared(core, seal)
    elif core.fd >= 0 and core.poison_errno == 0:
        if core.segment_entries == 0:
            drop_segment(core)
        elif seal:
            status = close_segment(core)
            if is_no_space(status):
                status = 0              # no room for a footer: all entries are there, and opening finds where they end
        elif core.durability != DURABILITY_OS:
            status = sync_segment(core)
        gone = status == -ESTALE        # with the directory, after all was acknowledged: there is nothing left to close
        if gone:
            status = 0
        synced = status == 0 and not gone and core.durability != DURABILITY_OS
    if seal and status == 0 and core.poison_errno == 0 and not _is_shared(core):
        note_closed(core)
    detach_manifest(core)
    index_flush(core)
    if core.fd >= 0:
        core.ops.close(core.disk, core.fd)
        core.fd = -1
    index_drop(core)
    # Tokens and the pool's lists may keep the core for a while.
    drop_scratch(core)
    pthread_mutex_lock(&core.mutex)
    if status < 0:
        _poison(core, -status, b"closing the segment failed")
    elif synced:
        _note_durable(core)
    core.closed = True
    cache_clear(&core.cache)
    _show(core)
    _announce(core)
    _wake_append_thread(core)
    pthread_cond_broadcast(&core.progress)
    pthread_mutex_unlock(&core.mutex)
    return status


cdef void core_poison(LogCore* core, int error, const char* what) noexcept nogil:
    """Nothing is acknowledged any more. `what` must live for ever."""
    pthread_mutex_lock(&core.mutex)
    if _is_shared(core) and error != ESTALE:
        core.poison_what = what
        note_failure(core.sharing.page, kudu_load(&core.sharing.page.failure_count), error)
    else:
        _poison(core, error, what)
    _announce(core)
    ahead_drop(core)
    pthread_mutex_unlock(&core.mutex)


# -- making one --------------------------------------------------------------------------------------------------------
cdef inline void _set_job(LogCore* core, Job* job) noexcept nogil:
    job.run = _work
    job.owner = core


cdef LogCore* core_new(const DiskOps* ops, void* disk, const char* directory) noexcept nogil:
    """A core with one reference and nothing set but what is given; NULL: out of memory."""
    cdef pthread_condattr_t attributes
    cdef LogCore* core = <LogCore*> calloc(1, sizeof(LogCore))
    if core == NULL:
        return NULL
    core.references = 1
    core.next_serial = 1
    core.fd = -1
    core.index_fd = -1
    core.ahead.fd = -1
    core.event_fd = -1
    core.ops = ops
    core.disk = disk
    core.fork_generation = fork_generation()
    _set_job(core, &core.queue_job)
    _set_job(core, &core.ahead_job)
    _set_job(core, &core.sync_job)
    _set_job(core, &core.idle_job)
    core.directory = strdup(directory)
    core.epoch = <Epoch*> calloc(1, sizeof(Epoch))
    pthread_mutex_init(&core.mutex, NULL)
    pthread_condattr_init(&attributes)
    pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC)
    pthread_cond_init(&core.progress, &attributes)
    pthread_cond_init(&core.work, &attributes)
    if core.directory == NULL or core.epoch == NULL:
        core_release(core)
        return NULL
    core.epoch.references = 1
    return core
