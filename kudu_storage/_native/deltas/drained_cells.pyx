"""Bounds the delta cells in memory, however many deltas one row or one batch of rows has. See drained_cells.pxd."""


cdef class DrainedCells(DeltaCells):
    def drain_to(self, write):
        self.write = write


cdef int _drain(DeltaCells cells) except -1 with gil:
    if isinstance(cells, DrainedCells) and (<DrainedCells> cells).write is not None:
        (<DrainedCells> cells).write(cells.take())
    return 0


cdef int drain(DeltaCells cells) except -1 nogil:
    return _drain(cells)
