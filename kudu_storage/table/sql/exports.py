"""Closes what `COPY ... TO` and `EXPORT DATABASE` create to other users. Groups keep their rights.

DuckDB's threads create the files under the umask, which all threads of the process share. So a file is written in a
private directory and then moved, and a new directory is made beforehand. A file that is there already keeps its mode.
"""
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from kudu_storage.table.sql.dml.placeholders import values_by_name
from kudu_storage.table.sql.single_run import is_pipe
from kudu_storage.table.sql.sql_text import Kind, Reader, SqlStatement, literal, script_of
from kudu_storage.table.sql.sql_text.targets import without_wrapper

_FILL_DIRECTORY: Final = frozenset({"partition_by", "file_size_bytes", "row_groups_per_file"})
_OPEN_FILES: Final = ("/dev/stdout", "/dev/stderr", "/dev/fd/", "/proc/")
_NEED_REAL_PATH: Final = frozenset({"return_files", "return_stats", "use_tmp_file"})


def export_path(statement: SqlStatement) -> Reader | None:
    """Return the rest of a statement from the path on which it writes, or None if it writes no files."""
    if statement.kind not in (Kind.COPY, Kind.OTHER) or statement.reader().sees("prepare", "explain ("):
        return None
    rest = without_wrapper(statement.reader())
    if rest.take("export database"):
        if not rest.sees_later("to"):
            return rest or None
    elif not rest.take("copy") or statement.database_copy is not None:
        return None
    rest.take_until("to", "from")
    return rest if rest.take("to") and rest else None


@contextmanager
def closed_to_others(statement: SqlStatement, values: object,
                     evaluate: Callable[[str, object], object]) -> Iterator[tuple[SqlStatement, object]]:
    """Yield the statement that DuckDB runs instead, and its values. `evaluate` returns the one value of a query."""
    rest = export_path(statement)
    assert rest is not None
    first, named = rest.position, values_by_name(statement.placeholders, values)
    if rest.word == "(" or rest.kind == "placeholder":
        query = f"SELECT ({rest.take_parentheses().sql() if rest.word == '(' else '$' + rest.next().text})::VARCHAR"
        path = evaluate(query, {name: named[name] for name in script_of(query).statements[0].placeholders})
    else:
        path = rest.string() if rest.kind == "string" else ".".join(rest.dotted_name())
    if not isinstance(path, str) or not path:       # DuckDB reports that
        yield statement, values
        return
    options, local = {token.word for token in rest.tokens}, os.path.expanduser(path.removeprefix("file://"))
    with ExitStack() as stack:
        if "://" not in local and "\0" not in local and not is_pipe(local) and not local.startswith(_OPEN_FILES):
            is_directory = statement.database_copy is not None or not options.isdisjoint(_FILL_DIRECTORY)
            staging = None
            if not (is_directory or os.path.isdir(local) or options & _NEED_REAL_PATH):
                with suppress(OSError):     # DuckDB reports that too, with the user's path
                    staging = tempfile.mkdtemp(".tmp", ".", os.path.dirname(os.path.realpath(local)))
            if staging is None:
                stack.enter_context(_in_place(local, is_directory))
            else:
                path = stack.enter_context(_staged(local, staging))
        before = "".join((f" ${token.text} " if token.kind == "placeholder" else token.written) + token.blank
                         for token in statement.tokens[:first])
        [changed] = script_of(f"{before} {literal(path)} {rest.sql()}")
        yield changed, {name: named[name] for name in changed.placeholders} or None


@contextmanager
def _staged(path: str, staging: str) -> Iterator[str]:
    """Yield a path in a private directory, and then move what is written there. Its name may tell the format."""
    target, name = os.path.realpath(path), os.path.basename(os.path.normpath(path))
    try:
        yield os.path.join(staging, name)
        for entry in os.listdir(staging):       # A format may have several files.
            moved = target if entry == name else os.path.join(os.path.dirname(target), entry)
            _close(written := os.path.join(staging, entry), _state(moved))
            os.replace(written, moved)
    finally:
        shutil.rmtree(staging, ignore_errors=True)


@contextmanager
def _in_place(path: str, is_directory: bool) -> Iterator[None]:
    """Close what is new at a path afterwards, and a new directory from the start."""
    is_made = False
    if is_directory:
        with suppress(OSError):
            os.makedirs(path, 0o770)
            is_made = True
    before = {} if is_made else dict(_entries(path))
    try:
        yield
    except BaseException:
        if is_made:
            with suppress(OSError):
                os.rmdir(path)
        raise
    finally:
        for entry, state in () if is_made else _entries(path):
            if (earlier := before.get(entry)) is None or earlier.st_mode != state.st_mode:
                _close(entry, earlier)


def _entries(path: str) -> Iterator[tuple[str, os.stat_result]]:
    """Yield a file, or a directory with its entries and those of its partitions."""
    if (state := _state(path)) is not None:
        yield path, state
        with suppress(OSError), os.scandir(path) as entries:
            for entry in entries:
                if "=" in entry.name and entry.is_dir(follow_symlinks=False):
                    yield from _entries(entry.path)
                elif entry.is_file(follow_symlinks=False) and (state := _state(entry.path)) is not None:
                    yield entry.path, state


def _state(path: str) -> os.stat_result | None:
    with suppress(OSError):
        return os.stat(path)
    return None


def _close(path: str, replaced: os.stat_result | None) -> None:
    with suppress(OSError):     # A file system may have no modes.
        os.chmod(path, stat.S_IMODE(replaced.st_mode if replaced else os.stat(path).st_mode & ~stat.S_IRWXO))
