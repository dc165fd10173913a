"""The positions of fields in a text, as the CSV and JSON readers find them. Columns are built from these."""

cdef enum:
    FIELD_QUOTED = 0x80000000       # in quotes: text, also if nothing is in them
    FIELD_ESCAPED = 0x40000000      # with quotes or backslashes to be taken out
    FIELD_SIZE = 0x0FFFFFFF

cdef struct Field:
    uint32_t at                     # in the window, behind the opening quote
    uint32_t size                   # bytes, and the bits above; 0: there is nothing
