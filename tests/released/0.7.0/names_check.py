"""Checks that this version still has the names, arguments, commands and flags that the docs of 0.7.0 show.

    python names_check.py [BREAKS]      print a line for each difference from names.json, and then exit with 1

BREAKS is a file of agreed breaks. Each line has a name as this check prints it before the colon, and covers that name's
members, arguments and options too. A `#` begins a comment. Additions are fine. No server is started.
"""
from __future__ import annotations

import builtins
import functools
import importlib
import inspect
import json
import pkgutil
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

NAMES = Path(__file__).resolve().with_name("names.json")
PACKAGES = ("kudu_storage", "consensus", "kudu_servers")
ATTRIBUTE = object()        # stands for a member that only instances have
type Facts = dict[str, Any]
type Differences = Iterator[tuple[str, str]]


# -- what this version has ---------------------------------------------------------------------------------------------
def imported(path: str) -> Any:
    """Return what `from MODULE import NAME` gives, or None."""
    module, _, name = path.rpartition(".")
    try:
        return getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError, ValueError):
        try:
            return importlib.import_module(path)
        except ImportError:
            return None


@functools.cache
def all_classes() -> list[tuple[str, type]]:
    """Return the classes of the packages, with each name that a module has for them."""
    found = set()
    for package in PACKAGES:
        for module in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}.", lambda _: None):
            if not module.name.endswith("__main__") and (loaded := imported(module.name)):
                found |= {(name, value) for name, value in vars(loaded).items() if isinstance(value, type)}
    return [(name, cls) for name, cls in found if str(cls.__module__).partition(".")[0] in PACKAGES]


def member_of(cls: type, name: str) -> Any:
    for base in cls.__mro__:
        if name in vars(base) and base is not object:
            return getattr(cls, name, ATTRIBUTE)
    for base in cls.__mro__:
        if name in getattr(base, "__static_attributes__", ()) or name in declared_in(base):
            return ATTRIBUTE
    return None


def declared_in(cls: type) -> Any:
    import annotationlib

    return annotationlib.get_annotations(cls, format=annotationlib.Format.STRING)


def has_member(cls: type, name: str) -> bool:
    return member_of(cls, name) is not None or any(name in vars(base) for base in cls.__mro__[:-1])


def facts_of(value: Any, owner: type | None = None, name: str = "") -> Facts:
    static = inspect.getattr_static(owner, name, None) if owner else None
    if inspect.ismodule(value):
        return {"kind": "module"}
    if isinstance(value, type):
        facts = {"kind": "class", "arguments": arguments_of(value)}
        if issubclass(value, BaseException):
            catchers = {**vars(builtins), **vars(importlib.import_module("kudu_storage.errors"))}
            facts["bases"] = sorted(key for key, other in catchers.items() if isinstance(other, type) and other is not value
                                    and other.__name__ == key and issubclass(other, BaseException) and issubclass(value, other))
        return facts
    if not callable(value) or not hasattr(value, "__name__") or hasattr(static, "__set__"):
        return {"kind": "value"}
    is_method = owner is not None and not isinstance(static, (classmethod, staticmethod)) and not hasattr(value, "__self__")
    kind = "coroutine" if inspect.iscoroutinefunction(value) else "function"
    return {"kind": f"class {kind}" if owner and not is_method else kind, "arguments": arguments_of(value, is_method)}


def arguments_of(value: Any, is_method: bool = False) -> list[str] | None:
    """Return the words of a signature. A default is `...` unless it is None, a truth value or a word."""
    try:
        parameters = list(inspect.signature(value).parameters.values())
    except (TypeError, ValueError):
        return None
    if is_method and parameters and parameters[0].kind < inspect.Parameter.VAR_POSITIONAL:
        del parameters[0]
    words: list[str] = []
    for one, following in zip(parameters, [*parameters[1:], None]):
        if one.kind is one.KEYWORD_ONLY and not any(word.startswith("*") for word in words):
            words.append("*")
        default = one.default
        is_plain = default is None or isinstance(default, bool) or (type(default) is str and not re.search(r"\d", default))
        words.append({one.VAR_POSITIONAL: "*", one.VAR_KEYWORD: "**"}.get(one.kind, "") + one.name
                     + ("" if default is one.empty else f"={default!r}" if is_plain else "=..."))
        if one.kind is one.POSITIONAL_ONLY and (following is None or following.kind is not one.kind):
            words.append("/")
    return words


def commands() -> dict[str, Facts]:
    import click

    from kudu_storage.cli.main import root  # the only private name that this check needs

    def walk(name: str, command: Any, parent: Any) -> Iterator[tuple[str, Facts]]:
        context = click.Context(command, parent=parent, info_name=name.rpartition(" ")[2])
        options = [one for one in command.params if one.param_type_name == "option"]
        yield name, {"arguments": [parameter(one) for one in command.params if one not in options],
                     "options": {spelling: parameter(one) for one in options for spelling in (*one.opts, *one.secondary_opts)}}
        if isinstance(command, click.Group):
            for child in command.list_commands(context):
                yield from walk(f"{name} {child}", command.get_command(context, child), context)

    def parameter(one: Any) -> Facts:
        facts = {"required": one.required, "flag": getattr(one, "is_flag", False), "many": one.multiple or one.nargs == -1,
                 "choices": [str(choice) for choice in getattr(one.type, "choices", ())]}
        return {key: value for key, value in facts.items() if value}

    return dict(walk("kudu-storage", root, None))


def server_flags(server: str) -> set[str]:
    done = subprocess.run([sys.executable, "-m", "kudu_storage", server, "run", "--help"], capture_output=True, text=True)
    return set(re.findall(r"^ {0,4}(--\w+)", done.stdout, re.MULTILINE))


# -- what differs ------------------------------------------------------------------------------------------------------
def compare_name(name: str, old: Facts) -> Differences:
    """A class that programs only get from calls may move to another module, so it is also looked up by its own name."""
    def compare(value: Any) -> Differences:
        yield from compare_facts(name, old, facts_of(value))
        for member, facts in old.get("members", {}).items():
            if not has_member(value, member):
                yield f"{name}.{member}", "is gone"
            else:
                yield from compare_facts(f"{name}.{member}", facts, facts_of(member_of(value, member), value, member))

    if (value := imported(name)) is not None:
        yield from compare(value)
    elif old.get("from_calls") and (moved := {cls for own, cls in all_classes() if own == name.rpartition(".")[2]}):
        yield from min((list(compare(cls)) for cls in moved), key=len)
    else:
        yield name, "is gone"


def compare_facts(name: str, old: Facts, new: Facts) -> Differences:
    if old["kind"] != new["kind"] and old["kind"] != "any" and (old["kind"], new["kind"]) != ("function", "class"):
        yield name, f"is a {new['kind']}, and was a {old['kind']}"
        return
    yield from ((name, f"is no {base} any more") for base in old.get("bases", ()) if base not in new.get("bases", ()))
    if old.get("arguments") is not None and new.get("arguments") is not None:
        yield from compare_arguments(name, old["arguments"], new["arguments"])


def parsed(words: list[str]) -> tuple[list[str], set[str], dict[str, str], set[str]]:
    """Return the names that can be given by position and by keyword, the defaults, and which of `*` and `**` it takes."""
    positional, keywords, defaults, stars = [], set(), {}, set()
    has_star = False
    for word in words:
        name, has_default, default = word.partition("=")
        if word == "/":
            keywords.clear()
        elif word.startswith("*"):
            has_star = True
            stars |= {"**" if word.startswith("**") else "*"} if word != "*" else set()
        else:
            positional += [] if has_star else [name]
            keywords.add(name)
            defaults |= {name: default} if has_default else {}
    return positional, keywords, defaults, stars


def compare_arguments(name: str, old: list[str], new: list[str]) -> Differences:
    (old_positional, old_keywords, old_defaults, old_stars), (positional, keywords, defaults, stars) = parsed(old), parsed(new)
    renamed = {was: now for was, now in zip(old_positional, positional) if was not in old_keywords}
    for was in dict.fromkeys([*old_positional, *sorted(old_keywords)]):
        place, now = f"{name}({was})", renamed.get(was, was)
        position = old_positional.index(was) if was in old_positional else None
        if was.startswith("_"):
            continue
        if was in old_keywords and was not in keywords:
            # `**options` may take it, but a call with a name that no signature has cannot be checked.
            yield place, "is no longer in the signature"
        elif position is not None and positional[position:position + 1] != [now] and (now in keywords or "*" not in stars):
            yield place, f"is no longer positional argument {position + 1}"
        elif was in old_defaults and now not in defaults:
            yield place, "is required"
        elif old_defaults.get(was, "...") != "..." and defaults[now] != old_defaults[was]:
            yield place, f"is {defaults[now]} by default, and was {old_defaults[was]}"
    yield from ((f"{name}({star})", "is gone") for star in sorted(old_stars - stars))
    for now in sorted({*positional, *keywords} - {*old_positional, *old_keywords, *renamed.values(), *defaults}):
        yield f"{name}({now})", "is new and required"


def compare_command(name: str, old: Facts, new: Facts | None) -> Differences:
    def compare(place: str, was: Facts, now: Facts | None) -> Differences:
        if now is None:
            yield place, "is gone"
            return
        for text, differs in [("is required", now.get("required") and not was.get("required")),
                              ("has changed in whether it takes a value", now.get("flag") != was.get("flag")),
                              ("can be given only once", was.get("many") and not now.get("many"))]:
            if differs:
                yield place, text
        if "choices" in now:
            yield from ((place, f"no longer takes {lost}") for lost in was.get("choices", ["any text"]) if lost not in now["choices"])

    if new is None:
        yield name, "is gone"
        return
    for number, was in enumerate(old["arguments"]):
        yield from compare(f"{name} ARGUMENT{number + 1}", was, [*new["arguments"][number:], None][0])
    for option, was in old["options"].items():
        yield from compare(f"{name} {option}", was, new["options"].get(option))
    added = {**{f"ARGUMENT{number + 1}": now for number, now in enumerate(new["arguments"]) if number >= len(old["arguments"])},
             **{option: now for option, now in new["options"].items() if option not in old["options"]}}
    yield from ((f"{name} {place}", "is new and required") for place, now in added.items() if now.get("required"))


def differences(recorded: Facts) -> Differences:
    for name, facts in recorded["names"].items():
        yield from compare_name(name, facts)
    found = commands()
    for name, facts in recorded["commands"].items():
        yield from compare_command(name, facts, found.get(name))
    for server, flags in recorded["server_flags"].items():
        yield from ((f"kudu-storage {server} run {flag}", "is gone") for flag in sorted({*flags} - server_flags(server)))


def figures(recorded: Facts) -> str:
    names = sum(1 + len(facts.get("members", ())) for facts in recorded["names"].values())
    options = sum(len({option.replace("_", "-") for option in facts["options"]}) for facts in recorded["commands"].values())
    flags = len({flag for flags in recorded["server_flags"].values() for flag in flags})
    return f"{names} names, {len(recorded['commands'])} commands with {options} options, {flags} server flags"


def main() -> int:
    if len(sys.argv) > 2:
        sys.exit(__doc__)
    lines = Path(sys.argv[1]).read_text("utf-8").splitlines() if sys.argv[1:] else []
    agreed = {name for line in lines if (name := line.partition("#")[0].strip())}
    recorded = json.loads(NAMES.read_text("utf-8"))
    count, used = 0, set()
    for place, text in differences(recorded):
        # A command's other spelling of an option is the same option.
        spelled = (lambda name: name.replace("_", "-")) if " " in place else str
        if covering := {name for name in agreed if re.match(rf"{re.escape(spelled(name))}($|[.( ])", spelled(place))}:
            used |= covering
        else:
            count += 1
            print(f"{place}: {text}")
    for name in sorted(agreed - used):
        print(f"Note: the agreed break {name} matches no difference.")
    print(f"{figures(recorded)}{f', {len(used)} agreed breaks' if used else ''}: {f'{count} differences' if count else 'all hold'}")
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
