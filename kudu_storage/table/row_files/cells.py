"""Converts Arrow arrays of text to the cells of a column, for imported files and for SQL. Pure, and needs pyarrow.

A cell holds exactly what its text says, or its row has a fault. Arrow's casts accept too much, such as 0x10, so they
get only texts of the usual shapes. notation.py has the rules, and rewrites each other text or refuses it.

Scalars are given their types, because pyarrow tries several imports whenever it infers one.
"""
import base64
import contextlib
import re
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from typing import Any, Final

lazy import pyarrow
lazy from pyarrow import compute

from kudu_storage._native.rows import ColumnBlock, restored
from kudu_storage.schema.cell_rules import DAYS, MICROS
from kudu_storage.table.row_files.names import GUARDED
from kudu_storage.table.row_files.notation import BLANKS, MICRO_POWERS, OTHER_MARK, Misfit, moment, usual_text
from kudu_storage.table.row_files.options import ReadOptions
from kudu_storage.table.row_files.zones import to_utc
lazy from kudu_storage.schema.schema import ColumnSchema, Schema

type Faults = dict[int, str]        # by row

_NULL_WORDS: Final = ("NULL", "null", "Null", "\\N", "NA", "N/A", "n/a", "#N/A", "None", "none")
_NOT_A_VALUE: Final = ("NaN", "nan", "NaT")     # In a column of real numbers, NaN is a number.
_DIGITS_AS_ZEROS: Final = bytes.maketrans(b"123456789", b"0" * 9)
# These patterns are for shapes, in which each digit is a zero.
_OFFSET: Final = "Z|[-+]00(:?00)?"
_SECONDS: Final = r":00(:00(\.0{1,6})?)?"
_DATES: Final = {"ymd": r"(?P<year>0000)([-/.])(?P<month>00?)\2(?P<day>00?)",
                 "dmy": r"(?P<day>00?)([-/.])(?P<month>00?)\2(?P<year>0000)",
                 "mdy": r"(?P<month>00?)([-/.])(?P<day>00?)\2(?P<year>0000)"}
_TIME: Final = (rf"((T|,? )(?P<hour>00?)(?P<rest>{_SECONDS}) ?(?P<half>[AP]M|[ap]m)? ?"
                rf"((?P<offset>{_OFFSET})|(?P<utc>UTC))?)?")


@dataclass(frozen=True, slots=True)
class Fields:
    """One column of a batch of rows, as arrays of text. A row has a value in at most one of them.

    Attributes:
        texts: Null stands for an empty field without quotes, or in JSON for null or a missing key.
        literals: The values that quotes would give another meaning, if there are any. In JSON these are all that are
            not strings, and in a text column of CSV the words that may stand for NULL.
    """

    texts: Any
    literals: Any = None

    def text(self, row: int) -> str:
        return str(self.texts[row].as_py() or (self.literals and self.literals[row].as_py()) or "")


def arrow_type(column: ColumnSchema) -> Any:
    """Return the Arrow type of a column's converted values."""
    if column.type.is_decimal:
        return pyarrow.decimal128(column.precision, column.scale)
    if column.type.name == "UNIXTIME_MICROS":
        return pyarrow.timestamp("us", "UTC")
    names = {"VARCHAR": "large_string", "STRING": "large_string", "BINARY": "large_binary", "DATE": "date32"}
    return pyarrow.type_for_alias(names.get(column.type.name, column.type.name))


def faults_at(mask: Any, fault: str) -> Faults:
    return dict.fromkeys(compute.indices_nonzero(mask).to_pylist(), fault) if mask.true_count else {}


def _sure(mask: Any) -> Any:
    return mask.fill_null(False) if mask.null_count else mask


def without(mask: Any, values: Any) -> Any:
    """Return the values, with nulls where the mask is true."""
    return compute.if_else(_sure(mask), pyarrow.scalar(None, values.type), values) if mask.true_count else values


def is_among(texts: Any, words: Collection[str]) -> Any:
    return compute.is_in(texts, pyarrow.array(words, texts.type))


def null_words(column: ColumnSchema, options: ReadOptions) -> tuple[str, ...]:
    """Return the words that stand for NULL in a column that is not of text."""
    return (*(options.null or ()), *_NULL_WORDS, *(() if column.type.name in ("FLOAT", "DOUBLE") else _NOT_A_VALUE))


# -- values that are not text ------------------------------------------------------------------------------------------
def parsed(texts: Any, column: ColumnSchema, options: ReadOptions, nulls: Collection[str] = (),
           are_literals: bool = False) -> tuple[Any, Faults, Any]:
    """Parse texts for a column that is not of text. Blanks around them are ignored, and `nulls` stand for NULL.

    Returns the values and the faults. For timestamps it also returns the mask of those that have no zone and were read
    as UTC, and otherwise None.
    """
    def rule(text: str) -> str:
        return usual_text(text, column, options, are_literals)

    is_usual, usual = _usual(texts, column, options)
    if is_usual.false_count or options.null:        # A word of that option may look like a number.
        texts = compute.utf8_trim(texts, BLANKS)
        texts = without(is_among(texts, nulls), texts)
        is_usual, usual = _usual(texts, column, options)
    try:
        respelled, faults = _each(texts, compute.invert(is_usual), rule, usual)
        values, is_local = _cast(respelled, column)
    except pyarrow.ArrowInvalid:        # 2026-02-30 has the usual shape. The rules find and name such values.
        respelled, faults = _each(texts, texts.is_valid(), rule, texts)
        values, is_local = _cast(respelled, column)
    return values, _outside_calendar(values) | faults, is_local


def _shapes(texts: Any) -> Any:
    """Return a dictionary array of the texts with zeros for their digits. A column has few such shapes."""
    validity, offsets, data = texts.buffers()
    zeros = pyarrow.py_buffer(data.to_pybytes().translate(_DIGITS_AS_ZEROS))
    return pyarrow.Array.from_buffers(texts.type, len(texts), [validity, offsets, zeros], offset=texts.offset) \
        .dictionary_encode()


def _has_shape(texts: Any, pattern: str) -> Any:
    """Match the shapes of texts, which is faster than Arrow's regex."""
    shapes = _shapes(texts)
    matches = [re.fullmatch(pattern, shape) is not None for shape in shapes.dictionary.to_pylist()]
    return pyarrow.array(matches, pyarrow.bool_()).take(shapes.indices)


def _usual(texts: Any, column: ColumnSchema, options: ReadOptions) -> tuple[Any, Any]:
    """Return the mask of the texts that need no rule but their cast, and those texts as Arrow writes them."""
    kind = column.type.name
    if kind == "BOOL":
        return _has_shape(texts, "true|false"), texts
    if kind in ("DATE", "UNIXTIME_MICROS"):
        return _usual_times(texts, options, has_time=kind != "DATE")
    # The limits keep a number within FLOAT, and within the 38 digits to which Arrow can rescale a decimal.
    digits = min(column.precision - column.scale, 19) if column.type.is_decimal else 19
    if (mark := options.decimal) is None:
        return _has_shape(texts, f"-?(?=0)0{{,{digits}}}"), texts
    group = OTHER_MARK[mark]
    fraction = f"([{mark}]0+)?(e-00)?" if kind in ("FLOAT", "DOUBLE") else f"([{mark}]0{{1,18}})?"
    is_usual = _has_shape(texts, f"-?(?!(0[{group}]?){{{digits + 1}}})(0+|0{{1,3}}([{group}]000)+){fraction}")
    for old, new in ((group, ""), (mark, ".")):
        if old != new and old.encode() in texts.buffers()[2].to_pybytes():
            texts = compute.replace_substring(texts, old, new)
    return is_usual, texts


def _usual_times(texts: Any, options: ReadOptions, *, has_time: bool) -> tuple[Any, Any]:
    iso = f"0000-00-00([T ]00{_SECONDS}({_OFFSET})?)?" if has_time else "0000-00-00"
    if (is_usual := _has_shape(texts, iso)).false_count:
        no_number = "(?![0.]*$)" if has_time and options.epoch else ""
        orders = {"ymd", options.dates or "ymd"}
        texts = _in_iso(texts, [no_number + _DATES[order] + _TIME * has_time for order in orders])
        is_usual = _has_shape(texts, iso)
    return compute.and_not(is_usual, compute.starts_with(texts, "0000")), texts     # Only Arrow has a year 0.


def _in_iso(texts: Any, patterns: Collection[str]) -> Any:
    """Rewrite the dates and times whose shapes match. In all texts of one shape, each part is at the same place."""
    shapes, rows, rewritten = _shapes(texts), [], []
    for number, shape in enumerate(shapes.dictionary.to_pylist()):
        if found := next(filter(None, (re.fullmatch(pattern, shape) for pattern in patterns)), None):
            rows.append(compute.indices_nonzero(compute.equal(shapes.indices, pyarrow.scalar(number, "int32"))))
            rewritten.append(_rearranged(texts.take(rows[-1]).cast("binary"), found))
    if not rows:
        return texts
    places = pyarrow.concat_arrays(rows).cast("int64")
    return compute.coalesce(compute.scatter(pyarrow.concat_arrays(rewritten), places, max_index=len(texts) - 1)
                            .cast(texts.type), texts)


def _rearranged(texts: Any, shape: re.Match[str]) -> Any:
    """Join the parts of texts of one shape in the order of ISO 8601. An invalid hour before AM or PM gives null."""
    def joined(*parts: Any) -> Any:
        return compute.binary_join_element_wise(
            *(pyarrow.scalar(part, "binary") if isinstance(part, str) else part for part in (*parts, "")))

    def part(name: str) -> tuple[Any, ...]:
        digits = compute.binary_slice(texts, *shape.span(name))
        return ("0", digits) if shape[name] == "0" else (digits,)

    date = *part("year"), "-", *part("month"), "-", *part("day")
    if not shape.groupdict().get("hour"):
        return joined(*date)
    hour = part("hour")
    if half := shape["half"]:
        hours = joined(*hour)
        hour = _each(hours.view("string"), hours.is_valid(),
                     lambda text: f"{moment(f'2000-01-01 {text}:00 {half}'):%H}", hours)[:1]
    zone = part("offset") if shape["offset"] else ("Z",) if shape["utc"] else ()
    return joined(*date, " ", *hour, *part("rest"), *zone)


def _each(texts: Any, mask: Any, rule: Callable[[str], object], others: Any) -> tuple[Any, Faults]:
    """Apply a rule to each distinct text under the mask. The other rows keep their values in `others`."""
    if not mask.true_count:
        return others, {}
    mask = _sure(mask)
    chosen = texts.filter(mask).dictionary_encode()
    results, misfits = [], {}
    for place, text in enumerate(chosen.dictionary.to_pylist()):
        try:
            results.append(rule(text))
        except Misfit as misfit:
            results.append(None)
            misfits[place] = str(misfit)
    places = zip(compute.indices_nonzero(mask).to_pylist(), chosen.indices.to_pylist(), strict=True) if misfits else ()
    return (compute.replace_with_mask(others, mask, pyarrow.array(results, others.type).take(chosen.indices)),
            {row: misfits[place] for row, place in places if place in misfits})


def _cast(texts: Any, column: ColumnSchema) -> tuple[Any, Any]:
    target = arrow_type(column)
    if pyarrow.types.is_timestamp(target):
        has_zone = _has_shape(texts, f".*:00.*({_OFFSET})")
        is_local = compute.invert(has_zone)
        if not is_local.true_count:
            return texts.cast(target), is_local
        local = without(has_zone, texts).cast("timestamp[us]").cast(target)
        return compute.coalesce(local, without(is_local, texts).cast(target)), is_local
    if pyarrow.types.is_integer(target) and b"." in texts.buffers()[2].to_pybytes():
        texts = texts.cast(pyarrow.decimal128(38, 0))       # pandas writes 7.0 in a column that has missing values.
    return texts.cast(target), None


def _outside_calendar(values: Any) -> Faults:
    if not pyarrow.types.is_temporal(values.type):
        return {}
    kind, bounds = ("int32", DAYS) if pyarrow.types.is_date(values.type) else ("int64", MICROS)
    counts = values.view(kind)
    if all(count is None or count in bounds for count in compute.min_max(counts).as_py().values()):
        return {}
    return {row: "range" for row, count in enumerate(counts.to_pylist()) if count is not None and count not in bounds}


def value_cells(fields: Fields, column: ColumnSchema, options: ReadOptions) -> tuple[Any, Faults]:
    """Convert a file's fields for a column that is not of text."""
    parts = []
    faults: Faults = {}
    for texts, are_literals in ((fields.texts, False), (fields.literals, True)):
        if texts is None or texts.null_count == len(texts):
            continue
        if (counted := _counted(texts, column, options, are_literals)) is not None:
            parts.append(counted)
            texts = without(counted.is_valid(), texts)
        values, found, is_local = parsed(texts, column, replace(options, decimal=".") if are_literals else options,
                                         ("", *null_words(column, options)), are_literals)
        if is_local is not None and is_local.true_count:
            values, found = _in_zone(values, found, is_local, texts, options.zone)
        parts.append(values)
        faults |= found
    return compute.coalesce(*parts) if parts else pyarrow.nulls(len(fields.texts), arrow_type(column)), faults


def _counted(texts: Any, column: ColumnSchema, options: ReadOptions, are_literals: bool) -> Any:
    """Convert the integers that can only count days or units since 1970, and are too short to be out of range."""
    if column.type.name == "DATE" and are_literals and not options.epoch:
        kind, digits, power = "int32", 5, 0
    elif column.type.name == "UNIXTIME_MICROS" and options.epoch in ("s", "ms", "us") and options.dates != "ymd":
        kind, digits, power = "int64", 16, MICRO_POWERS[options.epoch]
    else:
        return None
    is_count = compute.and_not(_has_shape(texts, f"[-0]?0{{1,{digits - power}}}"), is_among(texts, options.null or ()))
    counts = without(compute.invert(is_count), texts).cast(kind)
    return compute.multiply(counts, pyarrow.scalar(10**power, kind)).view(arrow_type(column))


def _in_zone(values: Any, faults: Faults, is_local: Any, texts: Any, zone: str | None) -> tuple[Any, Faults]:
    if zone is None:        # A date then means its midnight in UTC.
        is_local = compute.and_(is_local, compute.invert(compute.and_not(
            compute.equal(values, compute.floor_temporal(values, unit="day")), compute.match_substring(texts, ":"))))
    instants, unclear = to_utc(without(compute.invert(is_local), values).cast("timestamp[us]"), zone)
    values = compute.coalesce(instants.cast(values.type), values)
    return values, _outside_calendar(values) | unclear | faults


# -- text and bytes ----------------------------------------------------------------------------------------------------
def text_cells(fields: Fields, column: ColumnSchema, options: ReadOptions, *, is_json: bool,
               suspects: Collection[str]) -> tuple[Any, Faults]:
    """Convert a file's fields for a column of text or bytes.

    `suspects` stand for NULL in the file's other columns, and so may or may not here. Among them, "" means two quotes.
    """
    texts, faults = fields.texts, {}
    if options.empty == "null":
        texts = without(is_among(texts, [""]), texts)
    elif options.empty is None and "" in suspects and column.nullable:
        faults = faults_at(is_among(texts, [""]), "empty")
    if not is_json and (options.empty == "text" or (options.empty is None and not (column.nullable or column.is_key))):
        texts = texts.fill_null("")
    if not (is_json or options.raw_text) and compute.starts_with(texts, "'").true_count:
        texts = compute.replace_substring_regex(texts, GUARDED, r"\1")
    if fields.literals is not None:
        def literal(text: str) -> str | None:
            if text in (options.null or ()):
                return None
            if text in suspects:
                raise Misfit("word")
            if column.type.name == "BINARY" or not text[-1].isdigit():      # Of JSON's literals, only numbers are text.
                raise Misfit("other")
            return text

        texts, found = _each(fields.literals, fields.literals.is_valid(), literal, texts)
        faults |= found
    if column.length:
        faults |= faults_at(compute.greater(compute.utf8_length(texts), pyarrow.scalar(column.length, "int32")), "long")
    if column.type.name != "BINARY" or options.binary == "text":
        return texts, faults
    values, found = _each(texts, texts.is_valid(), _hex if options.binary == "hex" else _base64, texts.cast("binary"))
    return values, found | faults


def _hex(text: str) -> bytes:
    with contextlib.suppress(ValueError):
        return base64.b16decode(re.sub(r"^(0[xX]|\\x)", "", text.strip(BLANKS)), casefold=True)
    raise Misfit("other")


def _base64(text: str) -> bytes:
    text = text.strip(BLANKS)
    with contextlib.suppress(ValueError):
        return base64.b64decode(text, validate=True, padded=text.endswith("="))
    raise Misfit("other")


# -- blocks ------------------------------------------------------------------------------------------------------------
def block_of(schema: Schema, arrays: list[Any]) -> ColumnBlock:
    """Copy converted arrays, which are not slices, into a block."""
    count, parts = len(arrays[0]), []
    for column, values in zip(schema, arrays, strict=True):
        width = column.type.width_bytes
        if column.type.name == "BOOL":
            values = values.cast("uint8")
        elif column.type.is_decimal and width < 16:
            narrow = pyarrow.decimal32 if width == 4 else pyarrow.decimal64
            values = values.cast(narrow(column.precision, column.scale))
        validity = bytes(values.is_valid().buffers()[1][:(count + 7) // 8]) if column.nullable else None
        cells = bytes(values.buffers()[1][:count * width if width else 4 * (count + 1)])
        data = b"" if width else bytes(values.buffers()[2][:int.from_bytes(cells[-4:], "little")])
        parts.append((validity, cells, data))
    return restored(schema, count, parts)
