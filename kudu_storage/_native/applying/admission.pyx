"""The native base of Admission (admission.py), which validates each write before it is proposed.

Hooks that the subclass provides: _learn() for a client schema that it has not seen, and _unfit() to describe a rejected
write. One thread at a time.
"""


cdef class AdmissionBase:
    cdef public object _check
    cdef public dict _schemas

    def check(self, write):
        schema = write.schema
        known = self._schemas.get(schema)
        if known is None:
            unfit = self._learn(schema)
            if unfit is not None:
                return unfit
            known = self._schemas[schema]
        projection, head = known
        kind = self._check.check(write, projection, head)
        return None if kind is None else self._unfit(kind, write)
