"""The forms in which a cell is printed, by its column's type. The writers of text share them."""

cdef enum Form:
    FORM_INTEGER
    FORM_BOOL
    FORM_FLOAT
    FORM_DOUBLE
    FORM_DECIMAL
    FORM_DATE
    FORM_TIME
    FORM_TEXT
    FORM_BYTES
