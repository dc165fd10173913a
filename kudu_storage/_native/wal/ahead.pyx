"""Preallocates a log's next segment under a temporary name, and discards it when the log is idle.

    AHEAD_NONE -ahead_want-> AHEAD_WANTED -ahead_make-> AHEAD_BUSY -> AHEAD_READY -ahead_take-> AHEAD_NONE
                             ahead_drop: from any of these to AHEAD_NONE
The thread that sets AHEAD_BUSY works without the mutex, and is the only one to touch the file. Failures are no failures of the log.

It is synced with its header before it counts as made, so a roll only gives it its name.

It may be filled with zeros. They spare a synced log the file system's metadata. For a fast log without syncs, they make
the kernel provide the file's pages on another core, which is half the cost of an append.
"""

cdef enum:
    AHEAD_SHARE = 4                     # the next segment is made when a quarter of this one is full
    # With larger groups than this, a synced log waits for bandwidth, which zeros would halve. Others get their pages cheaply.
    ZEROED_GROUP_BYTES_MAX = 128 << 10
    # The log's syncs queue behind the zeros. So these are written in bursts, between which the log advances by a third as much.
    ZEROS_BURST_BYTES = 512 << 10
    # A slower log without syncs would gain little, and its zeros could reach the disk before its entries replace them.
    FAST_SEGMENT_US = 250000
    UNSYNCED_MARGIN_SHARE = 16          # Its zeros end when this fraction of the active segment is left.


# -- when --------------------------------------------------------------------------------------------------------------
cdef void ahead_want(LogCore* core) noexcept nogil:
    """The group-commit leader calls it after each group, with the mutex held: have the next segment made if the log
    is busy. It is busy if it has rolled before and its segment is allocated whole and a quarter full. A fast log
    needs all the time that it can get, and does not wait for that quarter. Not for segments that are no larger than what an
    idle log may hold.
    """
    if core.ahead.state == AHEAD_WANTED and core.offset >= core.ahead.resume_offset:
        _list(core)
    if core.ahead.state != AHEAD_NONE or core.rolls == 0 or core.segment_bytes <= FIRST_ALLOCATION \
            or core.allocated < core.segment_bytes or (core.offset < core.segment_bytes // AHEAD_SHARE and not core.was_fast) \
            or core.ahead.tried_sequence == core.sequence + 1 or core.closing:
        return
    core.ahead.sequence = core.ahead.tried_sequence = core.sequence + 1
    core.ahead.wants_zeros = _gains_by_zeros(core)
    core.ahead.state = AHEAD_WANTED
    _list(core)


cdef void ahead_note_roll(LogCore* core) noexcept nogil:
    """The group-commit leader calls it for each new segment, while the counts are still those of the previous one."""
    cdef int64_t now_us = monotonic_us()
    core.was_fast = core.zero_ahead and core.has_spare_core and core.durability == DURABILITY_OS \
        and now_us < kudu_load(&core.fast_until_us) and _has_moderate_groups(core)
    kudu_store(&core.fast_until_us, now_us + FAST_SEGMENT_US)


cdef inline bint _has_moderate_groups(const LogCore* core) noexcept nogil:
    return core.offset < core.segment_groups * ZEROED_GROUP_BYTES_MAX


cdef inline bint _gains_by_zeros(const LogCore* core) noexcept nogil:
    """Small synced groups write their own. The group-commit leader calls it, or a holder of the mutex while there is none."""
    if core.durability != DURABILITY_FSYNC:
        return core.was_fast
    return core.zero_ahead and core.small_groups < SMALL_GROUPS_MIN and _has_moderate_groups(core)


cdef void ahead_make(LogCore* core, bint gives_way) noexcept nogil:
    """Make it in this thread, if it is wanted. `gives_way`: go on later when another log wants this thread, and
    after a burst of zeros. Call with the mutex held; it is free while the disk is at work.
    """
    cdef int status = 0
    cdef bint writes_zeros, has_ended_burst = False, is_synced = core.durability != DURABILITY_OS
    # Near the active segment's end, it matters more that the next one is ready in time than that it has zeros.
    cdef int64_t late_offset = core.segment_bytes - core.segment_bytes // (AHEAD_SHARE if is_synced else UNSYNCED_MARGIN_SHARE)
    if core.ahead.state != AHEAD_WANTED:
        return
    core.ahead.state = AHEAD_BUSY
    while status == 0 and not (core.ahead.unwanted or core.closing or core.poison_errno):
        if gives_way and has_ended_burst:
            core.ahead.state = AHEAD_WANTED
            core.ahead.resume_offset = min(core.seen_offset + ZEROS_BURST_BYTES // 3, late_offset)
            return
        if gives_way and pool_is_wanted():
            core.ahead.state = AHEAD_WANTED
            _list(core)
            return
        writes_zeros = core.ahead.wants_zeros and core.seen_offset < late_offset
        pthread_mutex_unlock(&core.mutex)
        status = _step(core, writes_zeros)
        pthread_mutex_lock(&core.mutex)
        has_ended_burst = is_synced and writes_zeros and core.ahead.zeroed % ZEROS_BURST_BYTES == 0 \
            and core.ahead.zeroed < core.ahead.allocated
    if status == 1 and not (core.ahead.unwanted or core.closing or core.poison_errno):
        core.ahead.state = AHEAD_READY
        watch_idle(core)
    else:
        _remove(core)


cdef void _remove(LogCore* core) noexcept nogil:
    """Only the thread that set AHEAD_BUSY calls this, with the mutex held; that is free while the disk is at work."""
    pthread_mutex_unlock(&core.mutex)
    _remove_file(core)
    pthread_mutex_lock(&core.mutex)
    _note_none(core)


cdef void _note_none(LogCore* core) noexcept nogil:
    core.ahead.state = AHEAD_NONE
    core.ahead.unwanted = False
    if core.sync_waiters:
        pthread_cond_broadcast(&core.progress)      # close() waits for it


cdef void ahead_drop(LogCore* core) noexcept nogil:
    """It is not wanted any more. A thread that is at work with it removes it. Call with the mutex held; it may be
    free meanwhile.
    """
    if core.ahead.state == AHEAD_BUSY:
        core.ahead.unwanted = True
    elif core.ahead.fd >= 0:
        core.ahead.state = AHEAD_BUSY
        _remove(core)
    else:
        core.ahead.state = AHEAD_NONE


cdef int ahead_take(LogCore* core, int64_t sequence, int64_t* allocated, int64_t* zeroed) noexcept nogil:
    """For a roll: the descriptor of the segment, which has its name now. -1: there is none, or it could not get its name."""
    cdef int fd = -1
    pthread_mutex_lock(&core.mutex)
    if core.ahead.state == AHEAD_READY and core.ahead.sequence == sequence and not core.ahead.unwanted:
        core.ahead.state = AHEAD_BUSY
        pthread_mutex_unlock(&core.mutex)
        fd = _rename(core)
        pthread_mutex_lock(&core.mutex)
        if fd >= 0:
            allocated[0], zeroed[0] = core.ahead.allocated, core.ahead.zeroed
            core.key = core.ahead.key
            core.rolls_ahead += 1
        _note_none(core)
    else:
        ahead_drop(core)           # too late
    pthread_mutex_unlock(&core.mutex)
    return -1 if fd < 0 else fd


cdef bint ahead_prepare(LogCore* core) noexcept nogil:
    """Make it now, in this thread, busy or not. Whether there is one that a roll may take."""
    cdef bint ready
    pthread_mutex_lock(&core.mutex)
    if core.ahead.state == AHEAD_NONE and not core.closing and core.poison_errno == 0:
        # A roll in progress drops it: its number is taken then.
        core.ahead.sequence = core.ahead.tried_sequence = core.seen_sequence + 1
        core.ahead.wants_zeros = not core.pumping and _gains_by_zeros(core)
        core.ahead.state = AHEAD_WANTED
    ahead_make(core, False)
    ready = core.ahead.state == AHEAD_READY
    pthread_mutex_unlock(&core.mutex)
    return ready


cdef void _list(LogCore* core) noexcept nogil:
    """Let a thread of the pool make the next segment. Call with the mutex held."""
    if core.ahead_job.listed:
        return
    core.ahead_job.listed = True
    core_retain(core)
    if not pool_run_aside(&core.ahead_job):
        core.ahead_job.listed = False
        core.ahead.state = AHEAD_NONE
        kudu_add(&core.references, -1)


cdef void watch_idle(LogCore* core) noexcept nogil:
    """Look in a while whether the log was idle since now, and then give up what it holds ahead of need. Call with
    the mutex held.
    """
    if not core.idle_job.listed:
        core.idle_job.listed = True
        core.idle_groups = core.groups
        core_retain(core)
        pool_run_at(&core.idle_job, monotonic_us() + core.idle_us)


# -- its file: for the thread that made core.ahead AHEAD_BUSY, without the mutex ---------------------------------------
cdef int _temporary_name(const LogCore* core, char* name) noexcept nogil:
    """The same for all: there is one at a time."""
    if snprintf(name, PATH_BYTES, b"%s/.kudutmp.newsegmentahead", core.directory) >= PATH_BYTES:
        return -ENAMETOOLONG
    return 0


cdef int _step(LogCore* core, bint writes_zeros) noexcept nogil:
    """One bounded step. 1: it is made; 0: call again; else it failed."""
    cdef char name[PATH_BYTES]
    cdef int status
    if core.ahead.fd < 0:
        # Another log's segment may have this name there, which it will take for its own.
        status = _temporary_name(core, name) if is_own_directory(core) else -ESTALE
        if status == 0:
            status = make_file(core, name, core.ahead.sequence, &core.ahead.key)
        if status < 0:
            return status
        core.ahead.fd = status
        core.ahead.allocated = core.ahead.zeroed = header_bytes(core, core.ahead.sequence)
        core.ahead.asked = False
        return 0
    if not core.ahead.asked:
        core.ahead.asked = True
        status = core.ops.allocate(core.disk, core.ahead.fd, core.ahead.allocated, core.segment_bytes - core.ahead.allocated)
        if is_no_space(status):
            return status
        if status == 0:         # else a file system without fallocate: writes find out whether there is room
            core.ahead.allocated = core.segment_bytes
        return 0
    if writes_zeros and core.ahead.zeroed < core.ahead.allocated:
        return _zero_step(core)
    if core.durability == DURABILITY_OS:
        return 1
    status = of_sync(core.ops.sync(core.disk, core.ahead.fd))
    return 1 if status == 0 else status


cdef int _zero_step(LogCore* core) noexcept nogil:
    cdef int64_t begin = core.ahead.zeroed, end = write_zeros(core, core.ahead.fd, begin, core.ahead.allocated)
    if end < 0:
        return <int> end
    if core.durability != DURABILITY_OS:
        core.ops.start_writing(core.disk, core.ahead.fd, begin, end - begin)
    core.ahead.zeroed = end
    return 0


cdef void _remove_file(LogCore* core) noexcept nogil:
    cdef char name[PATH_BYTES]
    if core.ahead.fd < 0:
        return
    core.ops.close(core.disk, core.ahead.fd)
    core.ahead.fd = -1
    if is_own_directory(core) and _temporary_name(core, name) == 0:
        core.ops.unlink(core.disk, name)


cdef int _rename(LogCore* core) noexcept nogil:
    """Give the file, which is made, the segment's name: the descriptor, now the caller's, or -errno: it is gone."""
    cdef char temporary[PATH_BYTES]
    cdef char name[PATH_BYTES]
    cdef int fd = core.ahead.fd, status = _temporary_name(core, temporary)
    segment_name(core, core.ahead.sequence, name)
    if status == 0:
        status = core.ops.rename(core.disk, temporary, name)
    if status < 0:
        _remove_file(core)
        return status
    core.ahead.fd = -1
    return fd
