from kudu_storage._native.columns.block import ColumnBlock
from kudu_storage.schema.schema import Schema

def generated_block(schema: Schema, first_row: int, row_count: int, *, seed: int = 0, random_keys: bool = False,
                    random_values: bool = False, text_bytes: int = 32, text: bytes = b"") -> ColumnBlock:
    """Rows first_row and following of an endless table that the seed stands for.

    Raises InvalidArgument for less than no rows or bytes, MemoryError.

    Args:
        seed: number of the first cell; those of the key count on row by row, and so do those of all other columns.
        random_keys, random_values: scatter the numbers over all 64 bits; no two meet but where a type has fewer.
        text_bytes: of cells of text, which are `7.xxxx` for number 7.
        text: what all of them are in place of that. Then they take no numbers.
    """
