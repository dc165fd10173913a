"""Buffers the operations that a session has accepted and has not yet sealed into a batch.

apply() is called once a row, and a signal handler may run between any two lines of it, which flushes or closes the session.
Here an operation is taken as a whole, without an instruction of Python in between, or not at all.
"""


cdef class Gatherer:
    """The batch that a session fills, with the kind of each operation. Threads may share it."""

    cdef StepLock _lock             # a value may be of a class whose conversion is written in Python
    cdef object _schema
    cdef object _batch
    cdef list _kinds

    def __cinit__(self):
        self._lock = StepLock("taking an operation")

    def begin(self, schema, batch not None):
        """Fill this batch with operations made for `schema`, unless there are others in another one."""
        self._lock._take(-1)
        try:
            if self._batch is None or not self._batch.count:
                self._schema, self._batch, self._kinds = schema, batch, []
        finally:
            self._lock._give_back()

    def add(self, schema, int kind, list values not None, condition=None):
        """False: no batch for these columns was begun. Raises as RowBatch.add()."""
        self._lock._take(-1)
        try:
            if self._batch is None or schema is not self._schema:
                return False
            self._batch.add(kind, values)
            if condition is not None:
                if self._batch.conditions is None:
                    self._batch.conditions = {}
                self._batch.conditions[len(self._kinds)] = condition
            self._kinds.append(kind)
            return True
        finally:
            self._lock._give_back()

    def take(self):
        """(batch, kinds), or None where there is no operation. Afterwards, add() needs another begin()."""
        self._lock._take(-1)
        try:
            batch, self._batch = self._batch, None
            return None if batch is None or not batch.count else (batch, self._kinds)
        finally:
            self._lock._give_back()

    @property
    def count(self):
        return 0 if self._batch is None else self._batch.count

    @property
    def size_bytes(self):
        return 0 if self._batch is None else self._batch.size_bytes
