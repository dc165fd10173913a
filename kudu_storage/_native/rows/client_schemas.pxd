"""A cache of the client schemas of writes, keyed by their bytes, with their projections onto the tablet's schema.

Clients of several kinds take turns, and each write carries its whole schema: it is looked up without Python, and mapped once.
One thread at a time.
"""

cdef enum:
    CLIENT_SCHEMAS_MAX = 64

cdef struct KnownSchema:
    const uint8_t* raw          # a client schema's bytes
    size_t size
    const ProjectionInfo* projection

cdef class ClientSchemas:
    cdef KnownSchema[CLIENT_SCHEMAS_MAX] known
    cdef size_t count
    cdef size_t next                    # the slot to use next: the oldest once all are in use
    cdef list keeps                     # the objects that `known` points into, slot by slot
    cdef const KnownSchema* selected    # the last one asked for; NULL: none yet
    cdef const ProjectionInfo* find(self, Slice schema) noexcept nogil
    cdef int add(self, bytes schema, Projection projection) except -1
    # The tablet's columns changed.
    cdef void clear(self) noexcept nogil


cdef inline bint is_schema(const KnownSchema* known, Slice schema) noexcept nogil:
    return known.size == schema.size and memcmp(known.raw, schema.data, schema.size) == 0


cdef inline const ProjectionInfo* projection_of(ClientSchemas schemas, Slice schema) noexcept nogil:
    """How a client with this schema has its columns; NULL: not met yet, or forgotten: add() it."""
    if schemas.selected != NULL and is_schema(schemas.selected, schema):
        return schemas.selected.projection
    return schemas.find(schema)
