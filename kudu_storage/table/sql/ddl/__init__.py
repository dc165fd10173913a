"""Table definitions in Impala's SQL for Kudu tables, which DuckDB cannot parse.

parser.py turns text into the values of statements.py. client/sql_ddl.py and embedded/sql_ddl.py execute them.
"""
from kudu_storage.table.sql.ddl.parser import parse_ddl
from kudu_storage.table.sql.ddl.statements import CreateTable, DdlResult, Listing, Statement

__all__ = ["CreateTable", "DdlResult", "Listing", "Statement", "parse_ddl"]
