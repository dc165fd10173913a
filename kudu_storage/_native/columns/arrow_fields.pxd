"""Fields of an Arrow schema as values."""

# A kudu_storage.schema.arrow_types.ArrowField. The struct stays its owner's.
cdef object field_of(const ArrowSchema* schema)
