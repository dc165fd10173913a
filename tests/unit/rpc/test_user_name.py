"""The name by which a process is known to servers."""
import os
import pwd

import pytest

from kudu_storage.rpc.options import ConnectionOptions


@pytest.mark.parametrize(("override", "names", "expected"), [
    ("", {1234: "kudu"}, "kudu"), ("visitor", {1234: "kudu"}, "visitor"), ("", {}, "stale")])
def test_the_user_is_that_of_the_override_or_of_the_user_id(monkeypatch, override, names, expected):
    for variable in ("USER", "LOGNAME"):
        monkeypatch.setenv(variable, "stale")
    monkeypatch.setenv("KUDU_USER_NAME", override)
    monkeypatch.setattr(os, "getuid", lambda: 1234)
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: pwd.struct_passwd((names[uid], "", uid, uid, "", "/", "")))
    assert ConnectionOptions().user == expected
