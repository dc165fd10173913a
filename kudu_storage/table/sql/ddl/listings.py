"""The rows of SHOW PARTITIONS and DESCRIBE FORMATTED, with Impala's columns and labels. Pure."""
from collections.abc import Iterable, Mapping
from typing import Final

from kudu_storage.schema.partition import Partition
from kudu_storage.schema.schema import Schema
from kudu_storage.table.sql.ddl.statements import Listing
from kudu_storage.table.sql.ddl.table_text import key_text, type_text

_PARTITION_COLUMNS: Final = {"Start Key": "VARCHAR", "Stop Key": "VARCHAR", "Leader Replica": "VARCHAR",
                             "#Replicas": "INTEGER"}
_DESCRIPTION_COLUMNS: Final = dict.fromkeys(("name", "type", "comment"), "VARCHAR")
_BLANK: Final = ("", None, None)


def partition_listing(tablets: Iterable[tuple[Partition, str | None, int]]) -> Listing:
    """List tablets, each given as its partition, the address of its leader and its number of replicas."""
    return Listing(_PARTITION_COLUMNS, [
        (partition.start.hex().upper(), partition.end.hex().upper(), leader, replica_count)
        for partition, leader, replica_count in sorted(tablets, key=lambda tablet: tablet[0].start)])


def formatted_description(schema: Schema, details: Mapping[str, str], parameters: Mapping[str, str]) -> Listing:
    """List a table's columns, its key, further details by their labels, and the properties that are not empty."""
    details = {"Primary Key": key_text(schema), **details}
    return Listing(_DESCRIPTION_COLUMNS, [
        ("# col_name", "data_type", "comment"), _BLANK,
        *((column.name, type_text(column).lower().replace(" ", ""), column.comment or None) for column in schema),
        _BLANK, ("# Detailed Table Information", None, None),
        *((f"{label}:", text, None) for label, text in details.items() if text),
        ("Table Parameters:", None, None), *(("", name, value) for name, value in sorted(parameters.items()) if value)])
