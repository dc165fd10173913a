"""Parses CREATE TABLE, ALTER TABLE, DROP TABLE and the statements that show them, in Impala's syntax. Pure."""
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.table.sql.ddl import statements as ddl
from kudu_storage.table.sql.ddl.column_clauses import read_attributes, read_column, read_key, read_table_columns
from kudu_storage.table.sql.ddl.partition_clauses import read_partition_by, read_range
from kudu_storage.table.sql.sql_text import Reader, SqlStatement
from kudu_storage.table.sql.sql_text.script import SHOWING_VERBS

# The words before the table's name. Longer ones come first.
_VERBS: Final = (
    "CREATE TABLE IF NOT EXISTS", "CREATE TABLE", "CREATE EXTERNAL TABLE IF NOT EXISTS", "CREATE EXTERNAL TABLE",
    "CREATE OR REPLACE TABLE", "ALTER TABLE IF EXISTS", "ALTER TABLE", "DROP TABLE IF EXISTS", "DROP TABLE",
    "COMMENT ON TABLE", "COMMENT ON COLUMN", *SHOWING_VERBS)
# What may precede the name of one of Kudu's tables: DuckDB's default database and schema.
_OWN_PREFIXES: Final[tuple[list[str], ...]] = ([], ["main"], ["memory"], ["memory", "main"])
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_FOR_FILES: Final = "it applies to tables of data files, and Kudu manages its own storage"
_SORTED: Final = "Kudu sorts the rows of a tablet by the primary key"
_REFUSED_IN_CREATE: Final = {
    **dict.fromkeys(("ROW FORMAT", "WITH SERDEPROPERTIES", "LOCATION", "CACHED", "UNCACHED"), _FOR_FILES),
    **dict.fromkeys(("PARTITIONED BY", "CLUSTERED BY", "DISTRIBUTE BY"), "Kudu tables have PARTITION BY HASH or RANGE"),
    "SORT BY": _SORTED}
_REFUSED_IN_ALTER: Final = {
    **dict.fromkeys(("SET FILEFORMAT", "SET LOCATION", "SET ROW FORMAT", "SET SERDEPROPERTIES", "UNSET SERDEPROPERTIES",
                     "SET CACHED", "SET UNCACHED", "RECOVER PARTITIONS", "PARTITION", "EXECUTE"), _FOR_FILES),
    **dict.fromkeys(("ADD PARTITION", "ADD IF NOT EXISTS PARTITION", "DROP PARTITION", "DROP IF EXISTS PARTITION",
                     "SET PARTITION SPEC"), "Kudu tables have ADD RANGE PARTITION and DROP RANGE PARTITION"),
    **dict.fromkeys(("ADD PRIMARY KEY", "DROP PRIMARY KEY"), "the primary key of an existing table cannot be changed"),
    "REPLACE COLUMNS": "the key columns of a Kudu table stay; use ADD COLUMNS and DROP COLUMN for the others",
    "SET COLUMN STATS": "Impala keeps column statistics in the Hive Metastore, and Kudu has none",
    "SET OWNER ROLE": "the owner of a Kudu table is a user",
    "SORT BY": _SORTED}
_REFUSED_FOR_COLUMN: Final = {
    **dict.fromkeys(("TYPE", "SET DATA TYPE"), "Kudu cannot change the type of a column"),
    "DROP NOT NULL": "Kudu cannot change the nullability of a column"}


def parse_ddl(given: SqlStatement,
              is_duckdbs: Callable[[Sequence[str]], bool] = lambda _: False) -> ddl.Statement | None:
    """Parse one statement. Returns None if it is DuckDB's: no DDL, or that of a temporary or attached table.

    Args:
        given: The statement.
        is_duckdbs: Says whether a name, given as its parts, means a table of DuckDB, as that of an existing temporary
            table does, or any after `USE other`. It is asked before the rest is parsed, which may be in DuckDB's
            syntax. A name in another database or schema, such as `temp.t` or `other.t`, is DuckDB's anyway.

    Raises:
        InvalidArgument: The statement has a syntax error.
        Unsupported: It asks for something that Kudu tables do not have.
    """
    reader = given.reader()
    if (verb := reader.take_any(*_VERBS)) is None:
        return None
    parts = _read_parts(reader)
    column = parts.pop() if verb == "COMMENT ON COLUMN" else None
    if not parts:
        raise reader.error("'.' and the name of a column")
    if not _may_be_own(parts) or is_duckdbs(parts):
        if verb not in SHOWING_VERBS and not reader.sees_later("STORED AS KUDU"):
            return None
        raise InvalidArgument(f"the name {_own_name(parts)!r} means a table of DuckDB here, not a Kudu table")
    if _SURROGATE.search(given.text):
        raise InvalidArgument("the statement is not valid UTF-8")
    if reader.sees("-", "::"):
        raise InvalidArgument("a table name that has more than letters, digits and underscores needs quotes")
    statement = _read_statement(reader, verb, parts[-1], column)
    if not (isinstance(statement, ddl.CreateTable) and statement.query is not None):
        reader.expect_end()
    return statement


def _read_statement(reader: Reader, verb: str, table: str, column: str | None) -> ddl.Statement:
    match verb:
        case "SHOW CREATE TABLE":
            return ddl.ShowCreateTable(table)
        case "SHOW PARTITIONS":
            reader.refuse({"WHERE": "it selects partitions of data files by the values of their columns"})
            return ddl.ShowPartitions(table)
        case "SHOW RANGE PARTITIONS" | "SHOW HASH SCHEMA":
            return ddl.ShowRangePartitions(table, has_hash_schemas="HASH" in verb)
        case "DESCRIBE FORMATTED" | "DESCRIBE EXTENDED" | "DESC FORMATTED" | "DESC EXTENDED":
            return ddl.DescribeFormatted(table)
        case "DROP TABLE" | "DROP TABLE IF EXISTS":
            return ddl.DropTable(table, verb.endswith("EXISTS"), reader.take("PURGE"))
        case "ALTER TABLE":
            return _read_alteration(reader, table)
        case "COMMENT ON TABLE" | "COMMENT ON COLUMN":
            reader.expect("IS")
            said = {"comment": "" if reader.take("NULL") else reader.string()}
            return ddl.AlterColumn(table, ddl.Column(column, said)) if column else ddl.SetProperties(table, said)
        case "ALTER TABLE IF EXISTS":
            raise Unsupported(f"{verb} is not part of Impala's syntax for Kudu tables", advice="ALTER TABLE")
        case "CREATE OR REPLACE TABLE":
            raise Unsupported(f"{verb} is not supported: Kudu cannot replace a table atomically",
                              advice="DROP TABLE IF EXISTS, and then CREATE TABLE")
    return _read_creation(reader, ddl.CreateTable(table, verb.endswith("EXISTS")), is_external="EXTERNAL" in verb)


# -- names and properties ----------------------------------------------------------------------------------------------
def _read_parts(reader: Reader) -> list[str]:
    parts = [reader.name()]
    while reader.take("."):
        parts.append(reader.name())
    return parts


def _may_be_own(parts: Sequence[str]) -> bool:
    return [part.lower() for part in parts[:-1]] in _OWN_PREFIXES


def _own_name(parts: Sequence[str]) -> str:
    if not _may_be_own(parts):
        name = ".".join(parts)
        raise Unsupported(f"{name} names a table in a database, and Kudu has no databases",
                          advice=f'{parts[-1]}, or "{name}" for a table whose name has a dot')
    return parts[-1]


def _read_properties(reader: Reader) -> dict[str, str]:
    properties: dict[str, str] = {}
    for name, _, value in reader.list_of(lambda: (reader.string(), reader.expect("="), reader.string())):
        if name in properties:
            raise InvalidArgument(f"the table property {name!r} is given twice")
        properties[name] = value
    return properties


# -- CREATE TABLE ------------------------------------------------------------------------------------------------------
def _read_creation(reader: Reader, table: ddl.CreateTable, *, is_external: bool) -> ddl.CreateTable:
    if reader.take("LIKE"):
        table = replace(table, like=_own_name(_read_parts(reader)))
        if reader.word == '"':
            raise Unsupported("a Kudu table cannot be created LIKE a file, which has no primary key",
                              advice="CREATE TABLE t PRIMARY KEY (id) AS SELECT * FROM 'file' LIMIT 0")
    else:
        columns, key = read_table_columns(reader) if reader.sees("(") else ((), read_key(reader))
        table = replace(table, columns=columns, key=key, partition_by=read_partition_by(reader))
    table = _read_options(reader, table)
    if is_external and table.properties.get("external.table.purge", "").lower() != "true":
        raise Unsupported("external tables are not supported: every Kudu table is already known by its own name, and "
                          "DROP TABLE deletes its rows", advice="CREATE TABLE, or CREATE VIEW for a second name")
    if table.columns or table.like:
        if reader.sees("AS"):
            raise InvalidArgument("CREATE TABLE ... AS takes its columns from the query",
                                  advice="CREATE TABLE t PRIMARY KEY (id) AS SELECT ...")
        return table
    if not reader.take("AS") or not reader:
        raise reader.error("a list of columns, or AS and a query")
    reader.require_pairs()
    return replace(table, query=reader.sql())


def _read_options(reader: Reader, table: ddl.CreateTable) -> ddl.CreateTable:
    remaining = ["COMMENT", "STORED", "TBLPROPERTIES"]
    while (word := reader.take_any(*remaining)) is not None:
        remaining.remove(word)
        if word == "COMMENT":
            table = replace(table, comment=reader.string())
        elif word == "TBLPROPERTIES":
            table = replace(table, properties=_read_properties(reader))
        elif reader.expect("AS", "BY") and not reader.take("KUDU"):
            raise Unsupported(f"STORED AS {reader.name().upper()} is not supported: only Kudu tables can be created",
                              advice="STORED AS KUDU, or COPY ... TO for a file")
    reader.refuse(_REFUSED_IN_CREATE)
    return table


# -- ALTER TABLE -------------------------------------------------------------------------------------------------------
def _read_alteration(reader: Reader, table: str) -> ddl.Statement:
    reader.refuse(_REFUSED_IN_ALTER)
    match reader.expect("ADD", "DROP", "ALTER", "CHANGE", "RENAME TO", "RENAME COLUMN", "SET OWNER USER",
                        "SET TBLPROPERTIES", "UNSET TBLPROPERTIES"):
        case "ADD":
            return _read_addition(reader, table)
        case "DROP":
            return _read_removal(reader, table)
        case "ALTER":
            return ddl.AlterColumn(table, _read_column_change(reader))
        case "CHANGE":
            reader.take("COLUMN")
            name, column = reader.name(), read_column(reader)
            return ddl.AlterColumn(table, replace(column, name=name), column.name)
        case "RENAME TO":
            return ddl.RenameTable(table, _own_name(_read_parts(reader)))
        case "RENAME COLUMN":
            name, _ = reader.name(), reader.expect("TO")
            return ddl.AlterColumn(table, ddl.Column(name), reader.name())
        case "SET OWNER USER":
            return ddl.SetOwner(table, reader.name())
        case "SET TBLPROPERTIES":
            return ddl.SetProperties(table, _read_properties(reader))
    reader.take("IF EXISTS")
    return ddl.SetProperties(table, dict.fromkeys(reader.list_of(reader.string), ""))


def _read_addition(reader: Reader, table: str) -> ddl.Statement:
    if_not_exists = reader.take("IF NOT EXISTS")
    what = reader.expect("COLUMN", "COLUMNS", "RANGE")
    if what == "RANGE":
        return ddl.AddRange(table, read_range(reader), if_not_exists)
    if_not_exists |= reader.take("IF NOT EXISTS")
    columns = reader.list_of(lambda: read_column(reader)) if what == "COLUMNS" else (read_column(reader),)
    return ddl.AddColumns(table, columns, if_not_exists)


def _read_removal(reader: Reader, table: str) -> ddl.Statement:
    if (words := reader.take_any("RANGE", "IF EXISTS RANGE")) is None:
        reader.take("COLUMN")
        return ddl.DropColumn(table, reader.name())
    if (dropped := read_range(reader)).hashes is not None:
        raise InvalidArgument("DROP RANGE PARTITION takes only the bounds of a range, and drops all its hash buckets")
    return ddl.DropRange(table, dropped, words != "RANGE")


def _read_column_change(reader: Reader) -> ddl.Column:
    reader.take("COLUMN")
    name = reader.name()
    reader.refuse(_REFUSED_FOR_COLUMN)
    if reader.expect("SET", "DROP DEFAULT") == "SET":
        return read_attributes(reader, name, {})
    return ddl.Column(name, default=ddl.Constant(("NULL",)))
