"""Reading and writing SQL text: what connections share with the parsers in ddl/ and dml/. Pure.

`script_of()` tokenizes and classifies a text once. Everything else takes its result, and none of it searches the text.
"""
from kudu_storage.table.sql.sql_text.reader import Reader
from kudu_storage.table.sql.sql_text.script import Kind, Script, SqlStatement, script_of
from kudu_storage.table.sql.sql_text.tokens import Token, by_statement, fold, literal, quote, tokens_of

__all__ = ["Kind", "Reader", "Script", "SqlStatement", "Token", "by_statement", "fold", "literal", "quote", "script_of",
           "tokens_of"]
