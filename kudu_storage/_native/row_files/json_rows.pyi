from kudu_storage._native.row_files.text_rows import TextRows
from kudu_storage.schema.schema import Schema

class JsonRows(TextRows):
    """Objects, one behind the other or in one array; line ends between them and within them do not matter.

    Each object's values go to columns by their names. A name that was not reported yet is a fault, "new key":
    add_key(), and go on. Values that an object lacks, and null, count as nothing.
    """

    def __init__(self, schema: Schema) -> None: ...
    def add_key(self, key: bytes, column: int) -> None:
        """Where values of that name go: the column's position in the schema, -1 to leave them out. `key`: as the fault
        reported it."""
