"""The generated reference page of the servers' flags."""
import re
import runpy
from pathlib import Path

from kudu_servers.master.rules.flags import FLAGS as MASTER_FLAGS
from kudu_servers.tserver.flags import FLAGS as TSERVER_FLAGS

PAGE: str = runpy.run_path(str(Path(__file__).resolve().parents[3] / "docs/tools/flag_tables.py"))["flags_page"]()


def rows_of(name: str) -> list[list[str]]:
    return [line.split(" | ")[1:3] for line in PAGE.splitlines() if line.startswith(f"| `--{name}` |")]


def test_the_page_has_a_row_for_each_flag_that_has_an_effect_or_is_rejected() -> None:
    wanted = {flag.name for flag in (*TSERVER_FLAGS, *MASTER_FLAGS) if flag.help or flag.lacking}
    assert set(re.findall(r"^\| `--(\w+)` \|", PAGE, re.MULTILINE)) == wanted


def test_rows_show_the_default_and_whether_the_flag_changes_at_run_time() -> None:
    assert rows_of("fs_wal_dir") == [["(empty)", "no"]]
    assert rows_of("raft_heartbeat_interval_ms") == [["`500`", "`--force`"]]
    assert rows_of("tablet_history_max_age_sec") == [["`604800`", "yes"], ["`300`", "yes"]]
    assert rows_of("enable_multi_tenancy") == [["both servers", "`false`"]]
