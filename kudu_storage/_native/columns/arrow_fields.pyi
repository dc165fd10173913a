from kudu_storage.schema.arrow_types import ArrowField

def arrow_fields(data: object) -> list[ArrowField]:
    """The columns of an Arrow schema, table, frame or stream. A reader that can be read once stays unread.

    Raises InvalidArgument: no such object, or one without columns.
    """
