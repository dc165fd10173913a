"""The columns of any Arrow schema, by its C interface: no Arrow library is needed."""


cdef str text_of(const char* text):
    return "" if text == NULL else (<bytes> text).decode("utf-8", "replace")


cdef dict metadata_of(const char* metadata):
    """Arrow's encoding: i32 count, then i32 size and bytes of each key and value."""
    cdef int32_t count, size
    cdef int32_t i
    cdef const char* at = metadata
    cdef list texts = []
    if metadata == NULL:
        return {}
    memcpy(&count, at, 4)
    at += 4
    for i in range(2 * count):
        memcpy(&size, at, 4)
        texts.append(at[4:4 + size].decode("utf-8", "replace"))
        at += 4 + size
    return dict(zip(texts[::2], texts[1::2]))


cdef object field_of(const ArrowSchema* schema):
    cdef bint is_dictionary = schema.dictionary != NULL
    format = text_of(schema.format)
    return ArrowField(name=text_of(schema.name), format=text_of(schema.dictionary.format) if is_dictionary else format,
                      nullable=bool(schema.flags & ARROW_FLAG_NULLABLE), indices=format if is_dictionary else "",
                      metadata=(metadata_of(schema.dictionary.metadata) if is_dictionary else {})
                      | metadata_of(schema.metadata))


cdef list fields_of(const ArrowSchema* schema):
    cdef int64_t i
    if text_of(schema.format) != "+s":
        raise InvalidArgument("the Arrow data has no columns", advice="a table or frame, not one column")
    return [field_of(schema.children[i]) for i in range(schema.n_children)]


def arrow_fields(data):
    cdef ArrowArrayStream* stream
    cdef ArrowSchema schema
    cdef int status
    # A reader of pyarrow has its schema beside it; asking it for its stream would use it up.
    described = data if hasattr(data, "__arrow_c_schema__") else getattr(data, "schema", None)
    if hasattr(described, "__arrow_c_schema__"):
        capsule = exported(described, "__arrow_c_schema__")
        return fields_of(<const ArrowSchema*> PyCapsule_GetPointer(capsule, "arrow_schema"))
    capsule = exported(data)
    stream = <ArrowArrayStream*> PyCapsule_GetPointer(capsule, "arrow_array_stream")
    if stream.release == NULL:
        raise InvalidArgument("the Arrow stream was consumed already")
    memset(&schema, 0, sizeof(ArrowSchema))
    with nogil:
        status = stream.get_schema(stream, &schema)
    if status:
        raise InvalidArgument(f"the Arrow stream failed: {text_of(stream.get_last_error(stream)) or status}")
    try:
        return fields_of(&schema)
    finally:
        schema.release(&schema)
