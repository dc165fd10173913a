"""Alterations of a table, with kudu-python's API: they are recorded first, and then applied by alter()."""
from collections.abc import Mapping, Sequence
from typing import Any, Self

from kudu_storage.client.cluster.masters import (
    ADD_DROP_RANGE_PARTITIONS,
    IMMUTABLE_COLUMN,
    RANGE_SPECIFIC_HASH_SCHEMA,
)
from kudu_storage.client.open_table import OpenTable
from kudu_storage.client.partitioning import RangePartition
from kudu_storage.client.schema import ColumnSpec, KuduType
from kudu_storage.common.protos import pb
from kudu_storage.common.times import Duration
from kudu_storage.errors import KuduInvalidArgument, KuduNotFound, KuduNotSupported
from kudu_storage.schema.declarations import new_comment
from kudu_storage.schema.raw_cells import default_cell_of
from kudu_storage.schema.records import Record
from kudu_storage.schema.rules import COMPRESSIONS, ENCODINGS
from kudu_storage.schema.schema import AUTO_INCREMENTING_NAME, ColumnSchema, PartialRow
from kudu_storage.table.column_settings import TTL, VERSION_COLUMN, Ttl

# kudu.master.AlterTableRequestPB.StepType
_ADD_COLUMN, _DROP_COLUMN, _RENAME_COLUMN, _ALTER_COLUMN, _ADD_RANGE, _DROP_RANGE = range(1, 7)


class ChangedColumn(ColumnSpec):
    """The changes to make to one column. Each method returns this object, so that calls can be chained."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._changed: set[str] = set()

    def default(self, value: Any) -> ColumnSpec:
        """Set the default for future inserts; existing rows do not change. None removes the default."""
        self._changed.add("default")
        self._said.pop("remove_default", None)
        super().default(value)
        return self

    def clear_default(self) -> ColumnSpec:
        """Remove the default. Future inserts get NULL, or must set the column if it is not nullable."""
        return self.default(None)

    def encoding(self, encoding: str | int) -> ColumnSpec:
        self._changed.add("encoding")
        return super().encoding(encoding)

    def compression(self, compression: str | int | None) -> ColumnSpec:
        self._changed.add("compression")
        return super().compression(compression)

    def block_size(self, block_size: int) -> ColumnSpec:
        self._changed.add("block_size")
        super().block_size(block_size)
        return self

    def comment(self, comment: str) -> ColumnSpec:
        self._changed.add("comment")
        super().comment(comment)
        return self

    def immutable(self, is_immutable: bool = True) -> ColumnSpec:
        self._changed.add("immutable")
        super().immutable(is_immutable)
        return self

    def mutable(self, is_mutable: bool = True) -> ColumnSpec:
        return self.immutable(not is_mutable)

    def put(self, columns: Mapping[str, ColumnSchema], step: pb.AlterTableRequestPB.Step) -> None:
        """Fill an empty kudu.master.AlterTableRequestPB.Step. `columns` are those after the earlier steps."""
        name, said, changed = self._first_name, self._said, self._changed
        if self._type is not None or self._nullable is not None or self._primary_key \
                or said.keys() & {"precision", "scale", "length"}:
            raise KuduNotSupported(f"unsupported alter operation: {name}", status="Not implemented", code=3)
        if not changed and "rename" not in said and "remove_default" not in said:
            raise _invalid(f"no alter operation specified: {name}")
        if name == AUTO_INCREMENTING_NAME:
            for word, is_said in (("name", "rename" in said), ("remove default", "remove_default" in said),
                                  ("default value", "default" in changed), ("immutability", "immutable" in changed)):
                if is_said:
                    raise _invalid(f"can't change {word} for column: {name}")
        if not changed and "remove_default" not in said:
            step.type = _RENAME_COLUMN
            step.rename_column.old_name, step.rename_column.new_name = name, said["rename"]
            return
        step.type = _ALTER_COLUMN
        delta = step.alter_column.delta
        delta.name = name
        if "rename" in said:
            delta.new_name = said["rename"]
        if "remove_default" in said or ("default" in changed and self._default is None):
            delta.remove_default = True
        if self._default is not None:
            if name not in columns:         # The master may have it, but the value's encoding depends on its type.
                raise KuduNotFound(f"The specified column does not exist: {name}", status="Not found", code=1,
                                   advice="open the table again if another program has added the column")
            delta.default_value = default_cell_of(columns[name], self._default)
        if "encoding" in changed:
            delta.encoding = ENCODINGS[self._encoding]
        if "compression" in changed:
            delta.compression = COMPRESSIONS[self._compression]
        if "block_size" in changed:
            delta.block_size = self._block_size
        if "comment" in changed:
            delta.new_comment = new_comment(columns[name], self._comment) if name in columns else self._comment
        if "immutable" in changed:
            delta.immutable = self._immutable


class TableChanges:
    """A list of alterations of one table, sent to the master in one AlterTable request."""

    def __init__(self, table: OpenTable) -> None:
        self._open = table
        self._new_name: str | None = None
        self._owner: str | None = None
        self._comment: str | None = None
        self._configs: dict[str, str] = {}      # An empty value removes the setting.
        self._steps: list[tuple[int, Any]] = []

    def rename(self, table_name: str) -> Self:
        """Rename the table."""
        self._new_name = _text(table_name)
        return self

    def set_owner(self, new_owner: str) -> Self:
        """Change the table's owner."""
        self._owner = _text(new_owner)
        return self

    def set_comment(self, new_comment: str) -> Self:
        """Change the table's comment."""
        self._comment = _text(new_comment)
        return self

    def set_version_column(self, name: str | None) -> Self:
        """Set the table's version column, by its name after the other alterations. None removes the setting."""
        self._configs[VERSION_COLUMN] = "" if name is None else _text(name)
        return self

    def set_ttl(self, ttl: tuple[str, Duration] | None) -> Self:
        """Let rows expire, as `Tablet.open()` describes it. None removes the setting. Apache Kudu has none."""
        self._configs[TTL] = str(Ttl.of(ttl) or "")
        return self

    def add_column(self, name: str, type_: KuduType | str | int | None = None, nullable: bool | None = None,
                   compression: str | int | None = None, encoding: str | int | None = None,
                   default: Any = None) -> ColumnSpec:
        """Add a column after the existing ones. A column that is not nullable needs a default."""
        spec = ColumnSpec(name)
        for setting, value in (("type", type_), ("nullable", nullable), ("compression", compression),
                               ("encoding", encoding), ("default", default)):
            if value is not None:
                getattr(spec, setting)(value)
        self._steps.append((_ADD_COLUMN, spec))
        return spec

    def alter_column(self, name: str, rename_to: str | None = None) -> ColumnSpec:
        """Alter a column, optionally renaming it. Set the changes on the returned ColumnSpec."""
        spec = ChangedColumn(name)
        if rename_to is not None:
            spec.rename(rename_to)
        self._steps.append((_ALTER_COLUMN, spec))
        return spec

    def drop_column(self, name: str) -> Self:
        """Drop a column."""
        self._steps.append((_DROP_COLUMN, name))
        return self

    def add_range_partition(self, lower_bound: PartialRow | Record = None, upper_bound: PartialRow | Record = None,
                            lower_bound_type: str | int = "inclusive",
                            upper_bound_type: str | int = "exclusive") -> None:
        """Add a range partition, which must not overlap an existing one."""
        self.add_custom_range_partition(RangePartition(lower_bound, upper_bound, lower_bound_type, upper_bound_type))

    def add_custom_range_partition(self, range_partition: RangePartition) -> None:
        """Add a range partition that may have its own hash schema."""
        self._steps.append((_ADD_RANGE, range_partition))

    def drop_range_partition(self, lower_bound: PartialRow | Record = None, upper_bound: PartialRow | Record = None,
                             lower_bound_type: str | int = "inclusive",
                             upper_bound_type: str | int = "exclusive") -> None:
        """Drop a range partition with its rows."""
        self._steps.append((_DROP_RANGE, RangePartition(lower_bound, upper_bound, lower_bound_type, upper_bound_type)))

    def _require_changes(self) -> None:
        if not self._steps and not self._configs and {self._new_name, self._owner, self._comment} == {None}:
            raise _invalid("No alter steps provided")

    def put(self, request: pb.AlterTableRequestPB) -> Sequence[int]:
        """Fill a kudu.master.AlterTableRequestPB; gives the features that the master needs."""
        for field, value in (("new_table_name", self._new_name), ("new_table_owner", self._owner),
                             ("new_table_comment", self._comment)):
            if value is not None:
                setattr(request, field, value)
        request.new_extra_configs.update(self._configs)
        features = set()
        schema = self._open.info.client_schema
        columns = {column.name: column for column in self._open.info.schema}
        for kind, what in self._steps:
            step = request.alter_schema_steps.add()
            step.type = kind
            if kind == _ADD_COLUMN:
                columns[what._name] = _put_new_column(what, step)
            elif kind == _DROP_COLUMN:
                if what == AUTO_INCREMENTING_NAME:
                    raise _invalid(f"can't drop column: {what}")
                step.drop_column.name = what
                columns.pop(what, None)
            elif kind == _ALTER_COLUMN:
                what.put(columns, step)
                if what._first_name in columns:
                    columns[what._name] = columns.pop(what._first_name)
            else:
                found = what.key_range(schema, self._open._bound_leniency)
                bounds = step.add_range_partition if kind == _ADD_RANGE else step.drop_range_partition
                found.put(schema, bounds.range_bounds)
                features.add(ADD_DROP_RANGE_PARTITIONS)
                if kind == _ADD_RANGE and found.hashed is not None:
                    features.add(RANGE_SPECIFIC_HASH_SCHEMA)
                    for level in found.hashed:
                        level.put(step.add_range_partition.custom_hash_schema.hash_schema.add())
            if isinstance(what, ColumnSpec) and what._immutable:
                features.add(IMMUTABLE_COLUMN)
        if ADD_DROP_RANGE_PARTITIONS in features:
            schema.to_pb(request.schema)
        return sorted(features)


def _put_new_column(spec: ColumnSpec, step: pb.AlterTableRequestPB.Step) -> ColumnSchema:
    if spec._name == AUTO_INCREMENTING_NAME:
        raise _invalid(f"can't add a column with reserved name: {spec._name}")
    refusal = spec._refusal()
    if refusal is not None:
        raise refusal
    column = spec.build()
    column.to_pb(step.add_column.schema)
    step.add_column.schema.ClearField("write_default_value")
    return column


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"expected str, not {type(value).__name__}")
    return value


def _invalid(message: str) -> KuduInvalidArgument:
    return KuduInvalidArgument(message, status="Invalid argument", code=4)
