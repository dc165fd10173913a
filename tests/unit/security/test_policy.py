"""Policy files, and what their grants allow."""
import contextlib
import fnmatch
import itertools
import random
import re
import sys
from pathlib import Path

import pytest

from kudu_servers.master.rules.privileges import needs_of
from kudu_storage.client.admin.internal_tables import temporary_name
from kudu_storage.client.admin.privileges.explanation import explain
from kudu_storage.client.admin.privileges.patterns import Patterns
from kudu_storage.client.admin.privileges.policy import Action, Privileges, Resource
from kudu_storage.client.admin.privileges.policy_file import FILE_BYTES_MAX, parse_policy
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument

MANUAL = (Path(__file__).parents[3] / "docs/privileges.md").read_text()
SAMPLE = re.search(r"```toml\n(.*?)```", MANUAL, re.DOTALL)[1]
COLUMNS = [pb.ColumnSchemaPB(name=name) for name in ("id", "country", "email")]
CUSTOMERS, ORDERS, SCRATCH = (Resource(name, "dana", COLUMNS)
                              for name in ("sales.customers", "sales.orders", "scratch.a"))
GRANT = '[grants.g]\nusers = ["u"]\ntables = ["t"]\n'


def allowed(policy, user, table):
    """The user's actions and columns. The explanation of each must agree."""
    privileges = Privileges(policy, user)
    actions = {action for action in Action if privileges.allows(action, table)}
    selectable = privileges.selectable_columns(table)
    names = {column.name for column in (table.columns if selectable is None else selectable)}
    assert actions == {action for action in Action if explain(privileges, action, table).is_allowed}
    assert names == {column.name for column in table.columns
                     if explain(privileges, Action.SELECT, table, [column.name]).is_allowed}
    return actions | names


@pytest.mark.parametrize(("user", "table", "expected"), [
    ("alice", ORDERS, "metadata select id country email"), ("alice", CUSTOMERS, "metadata id country"),
    ("Alice", ORDERS, ""), ("analysts", ORDERS, ""), ("etl", ORDERS, "metadata insert update delete"),
    ("dana", SCRATCH, "all metadata select insert update delete alter drop create id country email"),
    ("dana", ORDERS, "all metadata select insert update delete alter drop id country email"),
    ("alice", SCRATCH, "create"), ("alice", Resource("scratch.free"), "create metadata"),
    ("dana", Resource("sales.free"), ""), ("", Resource("ownerless", ""), "")])
def test_the_policy_of_the_manual_grants_what_it_says(user, table, expected):
    assert allowed(parse_policy(SAMPLE.encode()), user, table) == set(expected.split())


def test_the_explanation_is_that_of_the_manual():
    reasons = explain(Privileges(parse_policy(SAMPLE.encode()), "alice"), Action.SELECT, CUSTOMERS).reasons
    assert len(reasons) == 2 and all(f"\n  {reason}\n" in MANUAL for reason in reasons)


def test_only_the_asterisk_is_special_in_a_pattern():
    patterns = Patterns(["a.[b]?*", "exact", "*x" * 30 + "y"])
    assert all(name in patterns for name in ("a.[b]?", "a.[b]?\n.z", "exact"))
    assert not any(name in patterns for name in ("a.bc", "ax[b]?", "za.[b]?", "exact\n", "EXACT", "x" * 250))


def test_indexed_patterns_match_what_fnmatch_does():
    draw = random.Random(0)
    names = ["".join(letters) for length in range(6) for letters in itertools.product("ab", repeat=length)]
    for _ in range(20):
        lists = [["".join(draw.choices("ab*", k=draw.randint(1, 6))) for _ in range(2)] for _ in range(8)]
        patterns = Patterns(*lists)
        for name in names:
            assert patterns.matching(name) == sum(any(fnmatch.fnmatchcase(name, one) for one in each) << number
                                                  for number, each in enumerate(lists)), (name, lists)


def call_count(work):
    counter, before = itertools.count(), sys.getprofile()
    sys.setprofile(lambda *_: next(counter))
    try:
        work()
    finally:
        sys.setprofile(before)
    return next(counter)


@pytest.mark.parametrize(("tables", "columns"), [
    ("team{}.*", "*"), ("*.events{}", "*"), ("*m{}.e*", "*"), ("team*{}*.events*", "id"), ("*", "c{}_*"), ("*", "id")])
def test_a_decision_takes_no_more_work_under_a_larger_policy(tables, columns):
    def decide(policy):
        privileges, table = Privileges(policy, "ana"), Resource("team1007.events1007", "dana", COLUMNS)
        assert privileges.allows(Action.METADATA, table) and not privileges.allows(Action.DROP, table)
        privileges.selectable_columns(table)
        assert len(explain(privileges, Action.SELECT, table).reasons) <= 22

    def policy_of(count):
        numbers = range(1000, 1000 + count)
        return parse_policy("".join(
            f'groups.g{n} = ["{"ana" if n == 1000 else n}"]\ngrants.g{n} = {{groups = ["g1000", "g{n}"], tables = '
            f'["{tables.format(n)}"], actions = ["select"], columns = ["{columns.format(n)}"]}}\n' for n in numbers
        ).encode())

    few, many = policy_of(30), policy_of(300)
    assert call_count(lambda: decide(many)) < 1.2 * call_count(lambda: decide(few))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_encoding_line_ends_and_comments_do_not_change_the_checksum(encoding):
    checksum = parse_policy(SAMPLE.encode()).checksum
    for end in ("\r\n", "\r", "  # é\n\n"):
        assert parse_policy(SAMPLE.replace("\n", end).encode(encoding)).checksum == checksum
    assert parse_policy(SAMPLE.replace("bob", "bo").encode(encoding)).checksum != checksum


@pytest.mark.parametrize(("text", "cause"), [
    ("", "no grants"), ("[grant.g]", "unknown section 'grant'"), ("[[grants]]", "must be a section"),
    ("[grants.g]\n[grants.g]", "line 2"), ("# é", "neither UTF-8"), ("[grants.g]", "whom it is for"),
    (GRANT, "no actions"), (GRANT + 'actions = "all"', "must be a list"), (GRANT + "column = []", "unknown key"),
    (GRANT + 'actions = ["read"]', "unknown action"), (GRANT + 'actions = ["select"]\ncolumns = []', "no columns"),
    (GRANT + 'actions = ["all"]\ncolumns = []', "only the action select"), (GRANT + 'owner = "no"', "true or false"),
    (GRANT + 'actions = ["select", "update"]\ncolumns = ["a"]', "only the action select"),
    (GRANT + 'actions = ["all"]\ngroups = ["x"]', "undefined group"), ('groups.g = ["a*"]\n[grants]', "wildcard"),
    pytest.param("#" * (FILE_BYTES_MAX + 1), "larger than", id="large"),
    pytest.param("a = " + "[" * 5000, "not valid TOML", id="nested")])
def test_a_mistake_is_refused_with_its_cause(text, cause):
    with pytest.raises(InvalidArgument, match=cause):
        parse_policy(text.encode("latin-1"))


def test_a_file_that_is_cut_off_grants_no_more_than_the_whole():
    whole, valid = parse_policy(SAMPLE.encode()), {}
    for end in range(len(SAMPLE)):
        with contextlib.suppress(InvalidArgument):
            part = parse_policy(SAMPLE[:end].encode())
            valid[part.checksum] = part
    assert len(valid) == len(whole.grants)
    assert all(allowed(part, user, table) <= allowed(whole, user, table) for part in valid.values()
               for user in ("alice", "etl", "dana") for table in (CUSTOMERS, ORDERS, SCRATCH))


def test_a_mutated_file_is_refused_or_usable():
    draw, usable_count = random.Random(1), 0
    values = ["1", "[]", "{}", "[[]]", '[""]', '["[*"]', "[{}]", "true", "2020-01-01", '["*"]', '"', "nan", '["all"]']
    for _ in range(300):
        lines = SAMPLE.splitlines()
        number = draw.randrange(len(lines))
        key = lines[number].partition("=")[0].strip("[]")
        lines[number] = draw.choice([f"{key} = {draw.choice(values)}", draw.choice(lines), chr(draw.randrange(300))])
        with contextlib.suppress(InvalidArgument):
            allowed(parse_policy("\n".join(lines).encode()), "alice", CUSTOMERS)
            usable_count += 1
    assert 0 < usable_count < 300


@pytest.mark.parametrize(("fields", "more"), [
    ({"new_table_owner": "dana"}, ""), ({"new_table_owner": "bob"}, "all delegate_admin"),
    ({"new_table_name": "other"}, "all create"), ({"new_extra_configs": {"kudu_storage.ranges.keep": "1"}}, ""),
    ({"new_extra_configs": {"kudu_storage.version_column": "id"}}, "select"),
    ({"alter_schema_steps": [{"rename_column": {"new_name": "country"}}]}, "select"),
    ({"alter_schema_steps": [{}, {"alter_column": {"delta": {"new_name": "country"}}}]}, "select")])
def test_an_alteration_that_could_gain_privileges_needs_more_than_alter(fields, more):
    assert [action for action, _ in needs_of(pb.AlterTableRequestPB(**fields), ORDERS)] == ["alter", *more.split()]


@pytest.mark.parametrize("name", ["staff", "staff" + "é" * 120], ids=["short", "cut"])
def test_a_temporary_name_gives_only_the_owner_more_than_the_final_one(name):
    policy = parse_policy(b"""[grants]
        by_chance = {users = ["dana", "intern"], tables = ["*_*"], actions = ["all"]}
        everything = {users = ["dba"], tables = ["*"], actions = ["drop"]}""")
    table = Resource(temporary_name(name), "dana", COLUMNS)
    assert allowed(policy, "intern", table) == set() and "email" in allowed(policy, "dana", table)
    assert allowed(policy, "dba", table) == {"drop", "metadata"}
    assert "email" in allowed(policy, "intern", table._replace(name="staff_incomplete_restore_00000000"))
