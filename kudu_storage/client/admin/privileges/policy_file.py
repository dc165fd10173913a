"""Reads and validates a policy file, which is in TOML.

- An unknown key, action or group is an error, so a misspelling never changes what is granted.
- No optional key restricts a grant. So a file that is cut off at any byte grants no more than the whole file does.
"""
import codecs
import json
import tomllib
import zlib
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from kudu_storage.client.admin.privileges.patterns import WILDCARD
from kudu_storage.client.admin.privileges.policy import Action, Grant, Policy
from kudu_storage.common.limits import MIB
from kudu_storage.errors import InvalidArgument

FILE_BYTES_MAX: Final = 1 * MIB
_GRANT_KEYS: Final = ("users", "groups", "owner", "tables", "actions", "columns")


def read_policy(path: str) -> Policy:
    """Read a policy file. Blocks. Raises InvalidArgument."""
    try:
        with open(path, "rb") as file:
            return parse_policy(file.read(FILE_BYTES_MAX + 1))
    except InvalidArgument as error:
        error.path = path
        raise
    except OSError as error:
        raise InvalidArgument(f"cannot read the policy file: {error.strerror}", path=path) from None


def parse_policy(data: bytes) -> Policy:
    """Raises InvalidArgument."""
    document = _document(data)
    _check_known(document, ("groups", "grants"), "the policy has the unknown section")
    if "grants" not in document:
        raise InvalidArgument("the policy has no grants, so the file may be incomplete",
                              advice="a section [grants.NAME], or the line [grants] to grant nothing")
    groups = {name: _users(members, f"group {name!r:.80}")
              for name, members in _section(document.get("groups", {}), "groups", "[groups]").items()}
    grants = [_grant(name, fields, groups)
              for name, fields in _section(document["grants"], "grants", "[grants.NAME]").items()]
    return Policy(grants, zlib.crc32(json.dumps(document, sort_keys=True).encode()) or 1)


def _document(data: bytes) -> dict[str, Any]:
    if len(data) > FILE_BYTES_MAX:
        raise InvalidArgument(f"the policy file is larger than the limit of {FILE_BYTES_MAX} bytes")
    try:
        text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig")
    except UnicodeDecodeError:
        text = None
    if text is None or "\0" in text:
        raise InvalidArgument("the policy file is neither UTF-8 nor UTF-16 with a byte order mark",
                              advice="save it as UTF-8")
    try:
        return tomllib.loads(text.replace("\r\n", "\n").replace("\r", "\n"))
    except (ValueError, RecursionError) as error:
        raise InvalidArgument(f"the policy file is not valid TOML: {error!s:.300}") from None


def _grant(name: str, section: object, all_groups: Mapping[str, frozenset[str]]) -> Grant:
    what = f"grant {name!r:.80}"
    fields = _section(section, what, "[grants.NAME]")
    _check_known(fields, _GRANT_KEYS, f"{what} has the unknown key")
    if not fields.keys() & {"users", "groups", "owner"}:
        raise InvalidArgument(f"{what} does not say whom it is for", advice="users, groups or owner = true")
    if not isinstance(owner := fields.get("owner", False), bool):
        raise InvalidArgument(f"the key owner of {what} must be true or false, not {owner!r:.80}")
    groups, tables, words, columns = (_names(fields.get(key, []), f"the {key} of {what}")
                                      for key in ("groups", "tables", "actions", "columns"))
    if not tables or not words:
        raise InvalidArgument(f"{what} has no {'actions' if tables else 'tables'}")
    _check_known(groups, all_groups, f"{what} has the undefined group")
    _check_known(map(str.lower, words), tuple(Action), f"{what} has the unknown action")
    actions = frozenset(Action(word.lower()) for word in words)
    if Action.SELECT in actions and not columns:        # Otherwise a file that is cut off could grant more.
        raise InvalidArgument(f"{what} has the action select, but no columns", advice='columns = ["*"] for all')
    if "columns" in fields and columns != [WILDCARD] and actions != {Action.SELECT}:
        raise InvalidArgument(f"{what} has columns, but only the action select can be limited to columns",
                              advice="a separate grant for the other actions")
    users = fields.get("users", [])
    return Grant(name, frozenset(users) if users == [WILDCARD] else _users(users, f"the users of {what}"),
                 {group: all_groups[group] for group in groups}, owner, tables, actions, columns or [WILDCARD])


def _section(value: object, what: str, heading: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise InvalidArgument(f"{what} must be a section with a heading like {heading}")
    return value


def _names(value: object, what: str) -> list[str]:
    if not isinstance(value, list) or not all(isinstance(name, str) and name for name in value):
        raise InvalidArgument(f'{what} must be a list of names like ["a", "b"], not {value!r:.80}')
    return value


def _users(value: object, what: str) -> frozenset[str]:
    names = _names(value, what)
    for name in names:
        if WILDCARD in name or name != name.strip():
            raise InvalidArgument(f"the name {name!r:.80} in {what} has a wildcard or surrounding spaces",
                                  advice='exact names, or users = ["*"] in a grant for everyone')
    return frozenset(names)


def _check_known(names: Iterable[str], known: Collection[str], problem: str) -> None:
    for name in names:
        if name not in known:
            raise InvalidArgument(f"{problem} {name!r:.80}",
                                  advice=f"one of {', '.join(known):.300}" if known else None)
