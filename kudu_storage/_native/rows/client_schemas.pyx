"""A cache of client schemas and their projections. Declared in client_schemas.pxd."""


cdef class ClientSchemas:
    def __cinit__(self):
        self.keeps = [None] * CLIENT_SCHEMAS_MAX

    cdef const ProjectionInfo* find(self, Slice schema) noexcept nogil:
        cdef size_t i
        for i in range(self.count):
            if is_schema(&self.known[i], schema):
                self.selected = &self.known[i]
                return self.selected.projection
        return NULL

    cdef int add(self, bytes schema, Projection projection) except -1:
        cdef KnownSchema* slot = &self.known[self.next]
        self.keeps[self.next] = (schema, projection)
        slot.raw = <const uint8_t*> <const char*> schema
        slot.size = <size_t> len(schema)
        slot.projection = &projection.info
        self.selected = slot
        self.next = (self.next + 1) % CLIENT_SCHEMAS_MAX
        self.count = max(self.count, self.next or CLIENT_SCHEMAS_MAX)
        return 0

    cdef void clear(self) noexcept nogil:
        self.count = self.next = 0
        self.selected = NULL
