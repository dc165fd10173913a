"""dir() of a class in docs/reference offers only what the reference documents (kudu_storage/common/listing.py).

The reference shows a member that has a docstring, and the fields of a dataclass or named tuple in its signature. A
class's docstring documents the names that it lists as attributes or arguments, or puts in backticks.
"""
from __future__ import annotations

import ast
import dataclasses
import itertools
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path

from tidy.native_modules import EXTENSIONS
from tidy.sources import MODULES, ROOT, syntax_of

import kudu_storage.client as kudu
from kudu_storage import Tablet
from kudu_storage.common.listing import unlisted, unlisted_names

ENTRY = re.compile(r"^::: (\S+)\n((?: +.*\n)*)", re.MULTILINE)


def public_classes() -> Iterator[tuple[type, set[str] | None]]:
    """Each class of the reference, with the members that its page selects, if it selects any."""
    for page in sorted((ROOT / "docs/reference").glob("*.md")):
        for name, options in ENTRY.findall(page.read_text()):
            found, members = pkgutil.resolve_name(name), re.search(r"members: \[(.*)\]", options)
            if isinstance(found, type):
                yield found, members and set(members[1].split(", "))


def definitions_of(cls: type) -> Iterator[ast.ClassDef]:
    """The source of the class and of its bases in this project. For a native class that is its stub."""
    for base in cls.__mro__:
        if (path := MODULES.get(base.__module__)) is not None:
            files = {file.with_suffix(".pyi") for file in EXTENSIONS.get(base.__module__, [])} or {path}
            yield from (node for file in files if file.exists() for node in syntax_of(file).body
                        if isinstance(node, ast.ClassDef) and node.name == base.__name__)


def assigned_by(statement: ast.AST, *, to_self: bool) -> set[str]:
    if not isinstance(statement, (ast.Assign, ast.AnnAssign)):
        return set()
    stored = [node for node in ast.walk(statement) if isinstance(getattr(node, "ctx", None), ast.Store)]
    if to_self:
        return {node.attr for node in stored if isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self"}
    return {node.id for node in stored if isinstance(node, ast.Name)}


def offered_by(cls: type) -> set[str]:
    """What dir() of an instance can list, apart from private names and those of a built-in base."""
    names = {name for base in cls.__mro__ if base.__module__ in MODULES for name in vars(base)}
    for definition in definitions_of(cls):
        names.update(*(assigned_by(node, to_self=True) for node in ast.walk(definition)))
    return {name for name in names if not name.startswith("_")} - unlisted_names(cls)


def documented_in(cls: type) -> set[str]:
    names = {field.name for field in dataclasses.fields(cls)} if dataclasses.is_dataclass(cls) else set()
    names.update(getattr(cls, "_fields", ()))
    definitions = list(definitions_of(cls))
    # The reference has no pages for base classes, except for those of errors.
    text = "\n".join(ast.get_docstring(one) or "" for one in definitions[:None if issubclass(cls, Exception) else 1])
    for definition in definitions:
        blocks = [(definition.body, False)]
        for method in definition.body:
            if isinstance(method, (ast.FunctionDef, ast.AsyncFunctionDef)):
                names |= {method.name} if ast.get_docstring(method) else set()
                blocks += [(method.body, True)] if method.name == "__init__" else []
        for body, to_self in blocks:
            for statement, after in itertools.pairwise(body):
                if isinstance(after, ast.Expr) and isinstance(after.value, ast.Constant):
                    names |= assigned_by(statement, to_self=to_self)
    for in_backticks, listed in re.findall(r"`(\w+)`|^    ([\w, ]+):", text, re.MULTILINE):
        names.update((in_backticks or listed).split(", "))
    return names


def test_each_name_of_a_public_class_is_documented_or_unlisted() -> None:
    wrong = [f"{cls.__module__}.{cls.__name__}: {' '.join(sorted(names))}" for cls, members in public_classes()
             if (names := offered_by(cls) - (members or documented_in(cls)))]
    assert not wrong, "give these a docstring, or name them in @unlisted:\n" + "\n".join(wrong)


def test_dir_of_a_public_class_itself_has_no_unlisted_method() -> None:
    wrong = [f"{cls.__name__}.{name}" for cls, _ in public_classes() for name in unlisted_names(cls) & set(dir(cls))
             if callable(getattr(cls, name, len))]
    assert not wrong, "these need the metaclass UnlistedInClass"


def test_a_tablet_and_what_it_creates_list_only_documented_names(tmp_path: Path) -> None:
    builder = kudu.schema_builder()
    builder.add_column("id").type(kudu.int64).nullable(False).primary_key()
    with Tablet.create(tmp_path / "tablet", builder.build()) as tablet:
        for one in (tablet, tablet.scanner(), tablet.scanner().to_arrow(), tablet.new_session(), tablet.log):
            assert {name for name in dir(one) if not name.startswith("_")} <= documented_in(type(one))
        assert {"scanner", "tablet_id"} <= set(dir(tablet)) and "pull_under_gil" not in {*dir(tablet), *dir(Tablet)}


def test_an_unlisted_name_still_works_and_stays_unlisted_in_subclasses() -> None:
    @unlisted("first")
    class Base:
        def __init__(self) -> None:
            self.first, self.second, self.third = 1, 2, 3

    @unlisted("second")
    class Derived(Base):
        pass

    one = Derived()
    assert [name for name in dir(one) if not name.startswith("_")] == ["third"] and (one.first, one.second) == (1, 2)
