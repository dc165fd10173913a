"""Iterators over delta files and DeltaMemStores, and their merge. Declared in scan.pxd.

- A scan's deltas are in the order of its kind, over pieces too, and name only rows that the rowset has.
- The bytes of a delta that was peeked at stay until release(): a row's deltas may lie in several pieces.
- Pieces are read without the GIL: the compacting thread takes it once a batch, and writers hardly wait for it.
May not touch: files, but through a column reader. One thread for each object.
"""

cdef enum:
    MEMORY_ROWS = 4096          # a piece of a DeltaMemStore


cdef inline bint in_order(const Delta* before, const Delta* after, bint undo) noexcept nogil:
    if before.row != after.row:
        return before.row < after.row
    return before.timestamp >= after.timestamp if undo else before.timestamp <= after.timestamp


cdef inline int scan_peek(DeltaScan scan) except -1 nogil:
    """1: scan.deltas[scan.at] is there; 0: the end."""
    if scan.at >= scan.count:
        if scan.started and scan.count == 0:
            return 0
        scan._load_checked()
    return scan.count > 0


cdef inline int scan_step(DeltaScan scan) except -1 nogil:
    """To the next delta; as scan_peek()."""
    scan.at += 1
    return scan_peek(scan)


cdef class DeltaScan:
    def __init__(self):
        raise TypeError("DeltaScan is abstract: use FileDeltas or MemoryDeltas")

    cdef int load(self) except -1 nogil:
        with gil:
            raise NotImplementedError

    cdef void forget(self) noexcept nogil:
        pass

    cdef int _load_checked(self) except -1 nogil:
        cdef Delta last
        if self.count:
            last = self.deltas[self.count - 1]
            self.before = last
        self.count = 0
        self.at = 0
        self.load()
        if self.count and self.started and not in_order(&self.before, &self.deltas[0], self.undo):
            self._refuse_order()
        self.started = True
        return 0

    cdef int _refuse_order(self) except -1 with gil:
        raise BadFormat(f"deltas are out of order: row {self.deltas[0].row} comes after row {self.before.row}")


cdef void _free_pieces(DeltaPiece* piece) noexcept nogil:
    cdef DeltaPiece* before
    while piece != NULL:
        before = piece.before
        block_release(piece.block)
        free(piece.deltas)
        free(piece)
        piece = before


cdef class FileDeltas(DeltaScan):
    """Iterates over a delta file.

    Args:
        reader: its column file.
        row_count: of its rowset.
    Raises, and so does reading: what a CFileReader raises; BadFormat for malformed deltas.
    """

    def __init__(self, CFileReader reader not None, int64_t row_count, *, bint undo):
        if self.cursor is not None or not reader.has_values or not reader.type.is_binary:
            raise InvalidArgument("the file is not a delta file, or the scan was initialized twice", path=reader.name)
        reader.prepare_keys()
        self.cursor = ColumnCursor(reader)
        self.row_count = row_count
        self.undo = undo

    def __dealloc__(self):
        _free_pieces(self.piece)

    cdef int load(self) except -1 nogil:
        cdef int64_t count = 0
        while count == 0 and self.leaf < self.cursor.reader.values.count:
            count = self.cursor.open_leaf(self.leaf)
            self.leaf += 1
        if count:
            self._add_piece(count)
        return 0

    cdef int _add_piece(self, int64_t cell_count) except -1 nogil:
        """Take the cells of the open leaf in hand."""
        cdef DeltaPiece* piece = <DeltaPiece*> calloc(1, sizeof(DeltaPiece))
        cdef DeltaFault fault
        cdef Py_ssize_t decoded = 0
        if piece != NULL:
            piece.before = self.piece
            self.piece = piece              # whatever happens now, forget() and the end free it
            piece.block = block_new(1, cell_count)
            piece.deltas = <Delta*> malloc(<size_t> cell_count * sizeof(Delta))
        if piece == NULL or piece.block == NULL or piece.deltas == NULL \
                or block_init_column(piece.block, 0, KIND_BINARY, 0, self.cursor.reader.shape.nullable) < 0:
            with gil:
                raise MemoryError()
        self.cursor.read(self.cursor.block_first, <uint64_t> cell_count, &piece.block.columns[0], 0)
        piece.block.row_count = cell_count
        fault = delta_parse_all(&piece.block.columns[0], cell_count, self.row_count, self.undo, piece.deltas, &decoded)
        if fault != DELTA_FINE:
            self._refuse(fault, decoded)
        self.deltas = piece.deltas
        self.count = decoded
        return 0

    cdef int _refuse(self, DeltaFault fault, Py_ssize_t number) except -1 with gil:
        try:
            raise_delta_fault(fault, f"{'UNDO' if self.undo else 'REDO'} delta {number}")
        except BadFormat as error:
            error.path = error.path or self.cursor.reader.name
            raise
        return 0

    cdef void forget(self) noexcept nogil:
        if self.piece != NULL:
            _free_pieces(self.piece.before)
            self.piece.before = NULL


cdef class MemoryDeltas(DeltaScan):
    """Iterates over a DeltaMemStore. Concurrent changes may or may not be included."""

    def __init__(self, DeltaMemStore store not None):
        self.store = store
        self.row_count = store.row_count

    def __dealloc__(self):
        buffer_free(&self.collected)

    cdef int load(self) except -1 nogil:
        cdef uint64_t end
        cdef int status = 0
        self.collected.size = 0
        while self.row < <uint64_t> self.row_count and self.collected.size == 0 and status == 0:
            end = self.row + MEMORY_ROWS
            status = self.store.collect(self.row, end, &self.collected)
            self.row = end
        if status < 0:
            with gil:
                raise MemoryError()
        self.deltas = <const Delta*> self.collected.data
        self.count = <Py_ssize_t> (self.collected.size // sizeof(Delta))
        return 0


cdef class DeltaMerge:
    """Merges the deltas of several stores into one ordered sequence.

    Args:
        scans: of one kind and rowset, REDO stores oldest first, UNDO stores newest first.
    """

    def __cinit__(self, scans, *, bint undo):
        cdef DeltaScan scan
        cdef Py_ssize_t i
        self.undo = undo
        self.scans = list(scans)
        self.raw = <void**> calloc(len(self.scans) + 1, sizeof(void*))
        self.heap = <int32_t*> calloc(len(self.scans) + 1, sizeof(int32_t))
        if self.raw == NULL or self.heap == NULL:
            raise MemoryError()
        for i in range(len(self.scans)):
            scan = self.scans[i]
            if scan.undo != undo:
                raise InvalidArgument("cannot merge UNDO stores with REDO stores")
            self.raw[i] = <void*> scan
        self.scan_count = <int32_t> len(self.scans)

    def __dealloc__(self):
        free(self.raw)
        free(self.heap)

    cdef bint _less(self, int32_t a, int32_t b) noexcept nogil:
        cdef const Delta* first = &(<DeltaScan> self.raw[a]).deltas[(<DeltaScan> self.raw[a]).at]
        cdef const Delta* second = &(<DeltaScan> self.raw[b]).deltas[(<DeltaScan> self.raw[b]).at]
        if first.row != second.row:
            return first.row < second.row
        if first.timestamp != second.timestamp:
            return (first.timestamp > second.timestamp) if self.undo else (first.timestamp < second.timestamp)
        return a < b

    cdef void _sift(self, int32_t at) noexcept nogil:
        cdef int32_t child, moved = self.heap[at]
        while True:
            child = 2 * at + 1
            if child >= self.size:
                break
            if child + 1 < self.size and self._less(self.heap[child + 1], self.heap[child]):
                child += 1
            if not self._less(self.heap[child], moved):
                break
            self.heap[at] = self.heap[child]
            at = child
        self.heap[at] = moved

    cdef int _start(self) except -1 nogil:
        cdef int32_t i
        for i in range(self.scan_count):
            if scan_peek(<DeltaScan> self.raw[i]):
                self.heap[self.size] = i
                self.size += 1
        i = self.size // 2
        while i:
            i -= 1
            self._sift(i)
        self.started = True
        return 0

    cdef int peek(self, const Delta** delta) except -1 nogil:
        if not self.started:
            self._start()
        delta[0] = NULL
        if self.size:
            delta[0] = &(<DeltaScan> self.raw[self.heap[0]]).deltas[(<DeltaScan> self.raw[self.heap[0]]).at]
        return 0

    cdef int step(self) except -1 nogil:
        if not scan_step(<DeltaScan> self.raw[self.heap[0]]):
            self.size -= 1
            self.heap[0] = self.heap[self.size]
        if self.size > 1:
            self._sift(0)
        return 0

    cdef void release(self) noexcept nogil:
        cdef int32_t i
        for i in range(self.scan_count):
            (<DeltaScan> self.raw[i]).forget()

    def copy_to(self, DeltaCells cells not None, *, size_t bytes_max=1 << 20):
        """Append deltas as they are until `cells` holds `bytes_max`. False: that was the last one."""
        cdef const Delta* delta
        cdef int status = 0
        with nogil:
            self.peek(&delta)
            while delta != NULL and status == 0 and cells.bytes.size < bytes_max:
                status = cells.append(delta.row, delta.timestamp, delta.change, delta.change_bytes)
                self.step()
                self.peek(&delta)
            self.release()
        if status < 0:
            raise MemoryError()
        return delta != NULL
