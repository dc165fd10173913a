"""A restore that may lack acknowledged writes is refused until that is accepted."""
import os
import re
import shlex
import shutil
from pathlib import Path

import pytest
from support.commands import run_ours

from kudu_storage import Tablet, archive, schema_of
from kudu_storage.errors import LossNotAccepted

SCHEMA = schema_of({"id": "int64 key"})


@pytest.fixture
def earlier() -> int:
    """Back up and archive the directory `shop` with two tables. Returns a time before their last writes."""
    for name in "one", "two":
        with Tablet.open("shop", create=SCHEMA, table_name=name, archive="safe") as table:
            table.insert((1,))
    archive.backup("shop", "safe")
    at = 0
    for name in "one", "two":
        with Tablet.open("shop", table_name=name, archive="safe") as table:
            at = at or table.now()
            table.insert((2,))
    return at


def lose_one_log() -> None:
    shutil.rmtree(min(Path("shop/wals").glob("?" * 32)))


def lose_all_logs() -> None:
    for directory in Path("shop/wals").glob("?" * 32):
        shutil.rmtree(directory)


def lose_a_new_table() -> None:
    with Tablet.open("shop", create=SCHEMA, table_name="new") as table:
        table.insert((1,))
    shutil.rmtree(f"shop/wals/{table.tablet_id}")


@pytest.mark.parametrize("fault", [lose_one_log, lose_all_logs, lose_a_new_table])
def test_the_command_refuses_a_possible_loss_and_names_the_one_that_accepts_it(earlier, fault):
    fault()
    refused = run_ours("archive", "restore", "safe", "shop", "new shop", "--quiet")
    assert refused.returncode == 1 and "may lack acknowledged writes" in refused.stderr
    assert not os.path.exists("new shop")
    accepted = run_ours(*shlex.split(re.findall("`kudu-storage ([^`]+)`", refused.stderr)[-1]))
    assert accepted.returncode == 0 and "warning" in accepted.stderr
    with Tablet.open("new shop", table_name="one") as table:
        assert len(table.to_dicts()) == 2


def test_the_function_refuses_a_possible_loss_and_reports_one_that_is_accepted(earlier):
    lose_one_log()
    with pytest.raises(LossNotAccepted) as refused:
        archive.restore("safe", "shop", "out")
    report = archive.restore("safe", "shop", "out", accept_loss=True)
    assert report.losses == refused.value.losses == report.warnings != ()


@pytest.mark.parametrize("option", ["--repository-only", "--allow-short-log"])
def test_other_options_accept_the_loss_too(earlier, option):
    lose_all_logs()
    assert run_ours("archive", "restore", "safe", "shop", "out", option).returncode == 0


def test_a_time_that_the_archive_reaches_has_no_loss(earlier):
    lose_all_logs()
    assert archive.restore("safe", "shop", "out", at=earlier).losses == ()


def test_a_lost_disk_and_a_backup_without_an_archive_are_not_refused(earlier):
    archive.backup("shop", "elsewhere")
    shutil.rmtree("shop")
    for repository in "safe", "elsewhere":
        assert run_ours("archive", "restore", repository, "shop", f"from-{repository}").returncode == 0
