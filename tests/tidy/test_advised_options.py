"""Each option that a message names exists on every command that can print the message.

A command can print the strings of the functions, classes and constants that it refers to, directly or not. A method
counts if the command refers to its class and uses an attribute of its name. `support.commands` checks real output too.
"""
import ast
import functools
import gc
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

import click
import pytest
from support.advised_options import OPTION, commands, unknown_options
from tidy.sources import MODULES, syntax_of

pytestmark = pytest.mark.shared_fork        # Each source is parsed only once.
# Definitions whose messages are for arguments that these commands never pass.
NOT_PRINTED_BY = {
    "kudu_servers.local.layout:_check_same_cluster": ("quickstart", "test mini_cluster"),
    "kudu_servers.local.layout:plan_servers": ("quickstart", "test mini_cluster"),
    # A repair passes over a backup whose key is missing.
    "kudu_storage.recovery.repository.access:key_of": ("repair", "wal repair"),
    # A server sends this advice to the clients that it refuses.
    "kudu_servers.security.keyring:_CERTIFICATE_ADVICE": ("master run", "tserver run", "node recover", "node backup",
                                                          "node restore"),
    # It frees the temporary name first, and keeps the owner.
    **dict.fromkeys((f"kudu_storage.client.backup.restoring:{name}" for name in ("_name_taken", "restore_chain")),
                    ("node restore",)),
    # A node's catalog is rebuilt from all of its tablets, and only without encryption.
    **dict.fromkeys(("kudu_servers.master.rules.rebuilding:_Table.leave_out_obsolete",
                     "kudu_storage.wal.way_out:KEY_HINT"), ("node backup", "node recover", "node restore", "node run")),
    "kudu_storage.client.admin.single_server:SingleServer.set_flag": ("test mini_cluster", "tserver decommission"),
    "kudu_storage.cli.roots:find_roots": ("local_replica copy_from_local",),
    "kudu_storage.cli.row_files:row_file": ("wal export",),
    # A restore never asks the user for an identity.
    **dict.fromkeys((f"kudu_storage.recovery.rebuilds.{name}" for name in (
        "rebuild:_Source.consensus_for", "rebuild:_copy", "rebuild:_server_of", "rebuilding:Rebuilding.check",
        "rebuilding:_require_no_problem")), ("archive check", "archive restore")),
    # A backup continues the latest state.
    "kudu_storage.recovery.repository.services:Service.pick": ("archive backup",),
    # A check restores the latest state.
    "kudu_storage.recovery.rebuilds.rebuilding:Rebuilding._require_time": ("archive check",),
}
# Definitions that catch the errors of all that they call.
SILENT = {"kudu_storage.recovery.repairing:StoredBackups.restore"}
# Definitions that print their options as parts of a complete command.
COMMAND_PRINTED_BY = {"kudu_storage.wal.way_out:accepting_command": "repair",
                      "kudu_storage.wal.way_out:repair_command": "repair"}
_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


class Definition(NamedTuple):
    """A function, a constant, a method, or a class without its methods. Names include their modules."""

    names: set[str]
    attributes: set[str]
    messages: list[str]
    methods: dict[str, str]


class Module:
    def __init__(self, name: str) -> None:
        self.name, self.parts, self.imported = name, defaultdict(list), {}
        self._add(syntax_of(MODULES[name]).body)

    def _add(self, statements: list[ast.stmt]) -> None:
        for node in statements:
            if isinstance(node, ast.ImportFrom):
                self.imported |= _imported_by(node)
            elif isinstance(node, ast.Assign | ast.AnnAssign):
                for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
                    for name in (one.id for one in ast.walk(target) if isinstance(one, ast.Name)):
                        self.parts[name].append(node)
            elif isinstance(node, (*_FUNCTIONS, ast.ClassDef)):
                self.parts[node.name].append(node)
                for method in node.body if isinstance(node, ast.ClassDef) else ():
                    if isinstance(method, _FUNCTIONS):
                        self.parts[f"{node.name}.{method.name}"].append(method)

    def definition(self, name: str) -> Definition:
        found, imported, nodes = Definition(set(), set(), [], {}), dict(self.imported), []
        if name in imported:
            found.names.add(imported[name])
        for part in self.parts.get(name, ()):
            own = [part]
            if isinstance(part, ast.ClassDef):
                own = [*part.bases, *(one for one in part.body if not isinstance(one, (*_FUNCTIONS, ast.Expr)))]
                found.methods.update((one.name, f"{self.name}:{name}.{one.name}") for one in part.body
                                     if isinstance(one, _FUNCTIONS))
            nodes += (node for one in own for node in _run_within(one))
        for node in nodes:
            if isinstance(node, ast.ImportFrom):
                imported |= _imported_by(node)
        for node in nodes:
            if isinstance(node, ast.Name):
                found.names.add(imported.get(node.id, f"{self.name}:{node.id}"))
            elif isinstance(node, ast.Attribute):
                found.attributes.add(node.attr)
                if isinstance(node.value, ast.Name) and node.value.id in imported:      # of a module, perhaps
                    found.names.add(f"{imported[node.value.id].replace(':', '.')}:{node.attr}")
        found.messages.extend(_messages_in(nodes))
        return found


def _imported_by(node: ast.ImportFrom) -> dict[str, str]:
    return {alias.asname or alias.name: f"{node.module}:{alias.name}" for alias in node.names}


def _run_within(node: ast.AST) -> list[ast.AST]:
    """All nodes except docstrings, annotations and the decorators that add a command to its group. Parents first."""
    nodes = [node]
    for parent in nodes:
        for field in _fields_of(type(parent)):
            if isinstance(value := getattr(parent, field), ast.AST):
                nodes.append(value)
            elif isinstance(value, list):
                nodes += [one for one in value if isinstance(one, ast.AST)
                          and not (isinstance(one, ast.Expr) and isinstance(one.value, ast.Constant))]
    return nodes


@functools.cache
def _fields_of(kind: type[ast.AST]) -> set[str]:
    return set(kind._fields) - {"annotation", "returns", "decorator_list", "ctx", "id", "attr", "kind"}


def _texts_in(nodes: list[ast.AST]) -> list[str]:
    texts = [one for one in nodes if isinstance(one, ast.Constant) and isinstance(one.value, str)]
    return [one.value for one in sorted(texts, key=lambda one: (one.lineno, one.col_offset))]


def _messages_in(nodes: list[ast.AST]) -> Iterator[str]:
    """The strings of one call are one message, like an error's text and its advice."""
    seen: set[ast.AST] = set()
    for node in nodes if any("--" in text for text in _texts_in(nodes)) else ():
        if isinstance(node, ast.Call | ast.JoinedStr | ast.Constant | ast.IfExp) and node not in seen:
            seen.update(within := _run_within(node))
            if any(" " in text for text in _texts_in(within)) and OPTION.search(message := " ".join(_texts_in(within))):
                yield message


module_named = functools.cache(Module)


@functools.cache
def definition_of(name: str) -> Definition | None:
    module, _, within = name.partition(":")
    return module_named(module).definition(within) if module in MODULES and MODULES[module].suffix == ".py" else None


def reached_by(command: click.Command) -> Iterator[tuple[str, Definition]]:
    seen, attributes, unused_methods, todo = set(SILENT), set(), defaultdict(list), []
    callback = command.callback
    while callback is not None:     # and each decorator's wrapper
        todo.append(f"{callback.__globals__['__name__']}:{callback.__code__.co_qualname.partition('.')[0]}")
        callback = getattr(callback, "__wrapped__", None)
    while todo:
        if (name := todo.pop()) not in seen and (found := definition_of(name)) is not None:
            yield name, found
            todo += found.names
            for attribute in found.attributes - attributes:
                todo += unused_methods.pop(attribute, ())
            attributes |= found.attributes
            for attribute, method in found.methods.items():
                is_used = attribute in attributes or attribute.startswith("__")
                (todo if is_used else unused_methods[attribute]).append(method)
        seen.add(name)


@pytest.fixture(autouse=True)
def without_garbage_collection() -> Iterator[None]:
    """It would search the syntax trees again and again."""
    gc.disable()
    yield
    gc.enable()


def test_each_option_in_a_message_exists_on_the_commands_that_can_print_it() -> None:
    wrong = defaultdict(list)
    for name, command in commands().items():
        for place, found in reached_by(command):
            for message in found.messages if name not in NOT_PRINTED_BY.get(place, ()) else ():
                unknown = unknown_options(message, COMMAND_PRINTED_BY.get(place, name))
                if name.startswith("node "):        # A node's servers take their flags from its settings.
                    unknown &= unknown_options(message, "tserver run")
                for option in unknown:
                    wrong[place, option, message].append(name)
    assert not wrong, "\n".join(f"{place}: {option} in {message!r:.300} is no option of {', '.join(names)}"
                                for (place, option, message), names in sorted(wrong.items()))


def test_each_option_in_a_help_text_exists() -> None:
    wrong = [(name, unknown) for name, command in commands().items()
             for text in (command.help, *(getattr(one, "help", None) for one in command.params))
             if (unknown := unknown_options(text or "", name))]
    assert not wrong


@pytest.mark.parametrize(("message", "unknown"), [
    ("pass --ignored_tservers=a, or --dry-run", {"--ignored_tservers"}),
    ("`cluster rebalance --ignored_tservers`", set()),
    ("pass --fs_wal_dir", {"--fs_wal_dir"}), ("check the server's --fs_wal_dir and --superuser_acl", set()),
    ("the server's --no_such_flag", {"--no_such_flag"}), ("it is up, so pass --masters", {"--masters"})])
def test_an_option_must_belong_to_something_that_its_message_names(message: str, unknown: set[str]) -> None:
    assert unknown_options(message, "tserver decommission") == unknown


def test_the_messages_of_shared_code_are_found() -> None:
    messages = [message for _, found in reached_by(commands()["tserver decommission"]) for message in found.messages]
    assert any("lower --min_free_disk_percent" in message for message in messages)
