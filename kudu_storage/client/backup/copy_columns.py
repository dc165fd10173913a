"""Which column of a copy stands for which of its source, and the alterations that keep them in step. Pure."""
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from kudu_storage.client.backup.definition import Step
from kudu_storage.common.protos import pb
from kudu_storage.schema.schema import ColumnSchema, Schema

_Request = pb.AlterTableRequestPB


@dataclass(frozen=True, slots=True)
class CopiedColumn:
    """A column of the target. It has no `target_id` until the alteration that adds it is known to be applied."""

    name: str
    source_id: int | None
    target_id: int | None


def paired(source: Schema, target: Schema) -> list[CopiedColumn]:
    """Pair the columns of two tables that have the same ones."""
    return [CopiedColumn(theirs.name, theirs.id, ours.id) for theirs, ours in zip(source, target, strict=True)]


def recognized(target: Schema, columns: Sequence[CopiedColumn],
               altered: Sequence[CopiedColumn]) -> list[CopiedColumn] | None:
    """Return `columns` or `altered`, whichever the target has, with all IDs. None means that others have altered it."""
    old_ids = {column.target_id for column in columns}
    found = [(column.name, column.id if column.id in old_ids else None) for column in target]
    for expected in (columns, altered):
        if found == [(column.name, column.target_id) for column in expected]:
            return [replace(one, target_id=column.id) for one, column in zip(expected, target, strict=True)]
    return None


def column_steps(columns: Sequence[CopiedColumn], source: Schema) -> tuple[list[Step], list[CopiedColumn]]:
    """Return the steps that drop, rename and add columns as the source has, and the target's columns after them."""
    wanted = {column.id: column for column in source}
    kept = [one for one in columns if one.source_id in wanted]
    added = [column for column in source if column.id not in {one.source_id for one in kept}]
    renamed = [one for one in kept if one.name != wanted[one.source_id].name]
    steps = [Step(type=_Request.DROP_COLUMN, drop_column={"name": one.name}) for one in columns if one not in kept]
    # Columns may have exchanged their names, so each passes through a name of its own.
    steps += [_renaming(one.name, _passing_name(one)) for one in renamed]
    steps += [_renaming(_passing_name(one), wanted[one.source_id].name) for one in renamed]
    for column in added:
        steps.append(Step(type=_Request.ADD_COLUMN))
        replace(column, id=None, write_default=None, immutable=False).to_pb(steps[-1].add_column.schema)
    return steps, [*(replace(one, name=wanted[one.source_id].name) for one in kept),
                   *(CopiedColumn(column.name, column.id, None) for column in added)]


def _passing_name(column: CopiedColumn) -> str:
    return f"kudu_storage_renamed_{column.target_id}"


def _renaming(old_name: str, new_name: str) -> Step:
    return Step(type=_Request.RENAME_COLUMN, rename_column={"old_name": old_name, "new_name": new_name})


def attribute_steps(target: Schema, source: Schema) -> list[Step]:
    """Return the steps that give the target's columns the defaults, comments and storage of those with their names."""
    wanted = {column.name: column for column in source}
    return [Step(type=_Request.ALTER_COLUMN, alter_column={"delta": pb.ColumnSchemaDeltaPB(name=column.name, **delta)})
            for column in target if (delta := _delta(column, wanted[column.name]))]


def _delta(column: ColumnSchema, wanted: ColumnSchema) -> dict[str, Any]:
    delta = {field: getattr(wanted, attribute) for field, attribute in (
        ("encoding", "encoding"), ("compression", "compression"), ("block_size", "cfile_block_size"),
        ("new_comment", "comment"), ("default_value", "write_default"))
        if getattr(wanted, attribute) != getattr(column, attribute)}
    if delta.get("default_value", b"") is None:
        delta["remove_default"] = True
    if column.immutable and not column.is_key:      # see all_mutable()
        delta["immutable"] = False
    return delta
