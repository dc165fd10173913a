"""Random queries on the rows of generated_filters.py, for which a scan may leave rows out, and their comparison.

They read the table `t`, a temporary table `picks` and a view `seen`, which prepare() creates.
"""
import math
import random
from collections import Counter
from typing import Any, NamedTuple

from support.tablet.generated_filters import COLUMNS, TEXTS, as_sql, random_filter

PATTERNS = ["a%", "a%%", "ab%", "a_", "a%c", "%b", "_%", "%", "", "a", "A%", "é%", "\U0010ffff%", "a\\%", "a!%", "!ab%",
            "a!b", "aa%", "abc%"]
KEY_LISTS = ["(values (1), (7), (null), (7)) o(k)", "(select unnest([0, 50, 99, 4000000000]) as k) o", "picks o",
             "range(3, 9) o(k)", "(select 1 as k where false) o", "(values (0.5), (1.0)) o(k)", "(select '7' as k) o",
             "(values ('a'), ('é'), ('')) o(k)", "(select 'AB' collate nocase as k) o",
             "(select word as k from picks) o", "(select date '1969-12-31' as k) o", "(select '\\xFF'::blob as k) o",
             "(select k from picks where k > 1) o",
             "(select tiny as k from seen where id < 3) o", "(select id as k from t where id < 3) o"]


class Generated(NamedTuple):
    """`text` and `tail` form the query. Its first `compared` columns are determined; the others may differ by ties."""

    text: str
    tail: str = ""
    compared: int | None = None
    params: list[Any] | None = None


def prepare(connection: Any) -> None:
    connection.execute("SET TimeZone = 'America/St_Johns'")
    connection.execute("CREATE TEMP TABLE picks AS FROM (VALUES (1, 'a'), (50, 'ab'), (NULL, 'B')) v(k, word)")
    connection.execute("CREATE TEMP VIEW seen AS FROM t")


def _condition(luck: random.Random, params: list[Any]) -> str:
    text = luck.choice(["tag", "text", "short"])
    match luck.randrange(9):
        case 0:
            escape = luck.choice(["", "", " ESCAPE '!'", " ESCAPE '\\'", " ESCAPE ''", " ESCAPE 'a'"])
            operator = luck.choice(["LIKE", "LIKE", "LIKE", "NOT LIKE", "ILIKE", "COLLATE NOCASE LIKE"])
            return f"{text} {operator} '{luck.choice(PATTERNS)}'{escape}"
        case 1:
            params.append(luck.choice(PATTERNS + TEXTS))
            return luck.choice(["{} LIKE ?", "starts_with({}, ?)", "{} ^@ ?", "NOT {} LIKE ?",
                                "({} LIKE ? OR tiny = 0)", "starts_with(?, {})"]).format(text)
        case 2:
            column = luck.choice(list(COLUMNS)[:-1])
            params.append(luck.choice([*COLUMNS[column][1], *COLUMNS[column][2], None]))
            return f"{column} {luck.choice(['=', '<', '>=', '!='])} ?"
        case 3:
            return luck.choice(["id = 50", "tag = 'a'", "id > 90", "id % 7 = 0", "moment < now()", "flag",
                                "moment > '2024-03-31 12:00:00+00'", "id IN (1, 3, 7, 9, 50, 99, 100, NULL)",
                                "id > 3 AND id IN (1, 2.5, 7, 9, 50, 99, 100)",
                                "day > TIMESTAMP '1969-12-31 01:00:00'"])
    return as_sql(random_filter(luck, depth=luck.choice([0, 0, 1])))


def _where(luck: random.Random, params: list[Any]) -> str:
    return " WHERE " + " AND ".join(parts) if (parts := [
        _condition(luck, params) for _ in range(luck.choice([0, 0, 1, 1, 2]))]) else ""


def _rows(luck: random.Random, params: list[Any]) -> str:
    """Return a FROM item with the table's column names, and a WHERE clause."""
    others = ", ".join(name for name in list(COLUMNS)[3:] if name != "text")
    source = luck.choice(["t"] * 8 + [
        "seen", "(FROM t{})", "(FROM (FROM t{}) a) b", "(WITH w AS (FROM t{}) FROM w)",
        "(FROM t{} ORDER BY id LIMIT 90)",
        "(SELECT * REPLACE (-id AS id) FROM t{})", "(SELECT * RENAME (id AS tiny, tiny AS id) FROM t{})",
        "(FROM t{} UNION ALL FROM t WHERE id < 5)", "t AS x(tiny, tag, id)",
        f"(SELECT tiny AS id, id AS tiny, text AS tag, tag AS text, {others} FROM t{{}})"])
    return (source.format(_where(luck, params)) if "{}" in source else source) + _where(luck, params)


def _first_rows(luck: random.Random) -> Generated:
    params: list[Any] = []
    order = luck.choice([[], ["id"], ["id", "tag"], ["tag"], *(luck.sample(list(COLUMNS), n) for n in (1, 1, 1, 2, 3))])
    other, items, keys = luck.choice(list(COLUMNS)), [], []
    direction = luck.choice(["", " DESC", None])
    for position, name in enumerate(order, 1):
        item, key = luck.choice([(name, name)] * 5 + [(name, str(position)), (f"{name} AS c{position}", f"c{position}"),
                                                      (f"{name}::VARCHAR AS {name}", name)])
        if name == "text" and luck.random() < 0.3:
            item, key = "lower(text)", "text COLLATE NOCASE"
        items.append(item)
        keys.append(key + (luck.choice([" ASC", " DESC"]) if direction is None else direction)
                    + luck.choice(["", "", "", " NULLS LAST", " NULLS FIRST"]))
    items.append(luck.choice([f"{other} AS other"] * 6 + ["unnest(range(tiny % 2)) AS u", "count(*) OVER () AS n"]))
    text = f"SELECT {luck.choice([''] * 9 + ['DISTINCT '])}{', '.join(items)} FROM {_rows(luck, params)}"
    limit = luck.choice(["0", "1", "3", "3", "10", "500", "2 OFFSET 5", "1 + 1", "10%", "$9"])
    tail = (f" ORDER BY {', '.join(keys)}" if keys else "") + f" LIMIT {limit.replace('$9', '?')}"
    return Generated(text, tail, len(order), [*params, 4] if limit == "$9" else params)


def _extremes(luck: random.Random) -> Generated:
    params: list[Any] = []
    forms = ["min({})", "max({})"] * 6 + [
        "count(*)", "count(*)", "count({})", "count(DISTINCT {})", "max({})::VARCHAR IS NULL", "min({}) FILTER (flag)",
        "max({}::VARCHAR)", "sum(id)", "max(text COLLATE NOCASE) IS NULL"]
    items = [luck.choice(forms).format(luck.choice([*COLUMNS, "id"])) for _ in range(luck.randint(1, 3))]
    text = f"SELECT {', '.join(items)} FROM {_rows(luck, params)}"
    return Generated(luck.choice(["{}"] * 6 + [
        "{} GROUP BY flag", "{} HAVING count(*) > 9", "FROM ({}), (SELECT count(*) FROM t)", "FROM ({}), picks",
        "WITH unused AS ({}) SELECT count(*) FROM seen", "WITH w AS ({}) FROM w, w v"]).format(text), params=params)


def _join(luck: random.Random) -> Generated:
    params: list[Any] = []
    other, column = luck.choice(KEY_LISTS), luck.choice(["id"] * 4 + ["tag", "text", "text", *COLUMNS])
    kind = luck.choice(["", "", "LEFT", "RIGHT", "FULL", "SEMI", "ANTI"])
    further = luck.choice(["", "", " AND o.k IS NOT NULL", " AND k::VARCHAR > '5'", " AND text LIKE 'a%'"])
    renamed = f"(SELECT k AS {column} FROM {other}) o"
    text = luck.choice([
        f"FROM t {kind} JOIN {other} ON t.{column} = o.k{further}",
        f"FROM {other} {kind} JOIN t ON k = {column}{further}",
        f"FROM t {kind} JOIN {renamed} USING ({column})", f"FROM {renamed} {kind} JOIN t USING ({column})",
        f"FROM (FROM t, {other} WHERE {column} = k{further})",
        f"FROM (FROM t WHERE {column} IN (SELECT k FROM {other}))",
        f"FROM (FROM t WHERE {column} NOT IN (SELECT k FROM {other}))", f"FROM t JOIN {other} ON {column} = k OR flag",
        f"WITH c AS (SELECT k FROM {other}) FROM t {kind} JOIN c o ON {column} = o.k{further}",
        f"FROM t {kind} JOIN {other} ON {column} = o.k LEFT JOIN (SELECT 1 AS j) p ON j = tiny",
        f"FROM (SELECT 1 AS j) p LEFT JOIN (t {kind} JOIN {other} ON {column} = o.k) ON j = tiny",
        "FROM t, LATERAL (SELECT tiny AS k) o JOIN picks p ON p.k = o.k",
        f"FROM t ASOF JOIN {other} ON {column} >= k"])
    return Generated(text + _where(luck, params), params=params)


def _filtered(luck: random.Random) -> Generated:
    params: list[Any] = []
    return Generated(f"SELECT id, text FROM {_rows(luck, params)}", params=params)


def _fetched(connection: Any, text: str, params: list[Any] | None, *, as_relation: bool = False) -> list[Any]:
    """NaN is made to equal NaN. -0.0 equals 0.0, with which it ties."""
    result = connection.sql(text, params=params) if as_relation else connection.execute(text, params)
    return [tuple("NaN" if isinstance(cell, float) and math.isnan(cell) else cell for cell in row)
            for row in result.fetchall()]


def compare_queries(native: Any, pushed: Any, seed: int, count: int) -> None:
    """Run random queries on two prepared connections, of which the first has the table in DuckDB itself."""
    import duckdb

    luck = random.Random(seed)
    while count:
        one = luck.choice([_first_rows, _first_rows, _extremes, _join, _filtered])(luck)
        try:
            expected = _fetched(native, one.text + one.tail, one.params)
            allowed = _fetched(native, one.text, (one.params or [])[:one.text.count("?")]) if one.tail else expected
        except duckdb.Error:        # it refuses to compare these types
            continue
        count -= 1
        try:
            found = _fetched(pushed, one.text + one.tail, one.params, as_relation=bool(count % 2))
        except duckdb.ConversionException:      # with statistics, it never reaches the value that it cannot cast
            continue
        assert len(found) == len(expected), one
        assert Counter(found) <= Counter(allowed), one
        if one.tail:
            assert [row[:one.compared] for row in found] == [row[:one.compared] for row in expected], one
