"""A server's flags: gflags' spellings, flag files as people write them, and what is refused."""
import random
from pathlib import Path

import pytest

from kudu_servers.base.common_flags import COMMON_FLAGS, addresses_of
from kudu_servers.base.flags import Flags
from kudu_storage.errors import InvalidArgument, Unsupported

TEXT = "# Zürich\n--fs_wal_dir=/data/a b\n\n--logtostderr\n--flush_threshold_mb=64\n"


def flags_of(*arguments: str) -> Flags:
    return Flags(COMMON_FLAGS, arguments)


@pytest.mark.parametrize(("line", "given"), [
    ("--v=1 -v 2", {"v": 2}), ("--flush-threshold-mb 0x10", {"flush_threshold_mb": 16}),
    ("--memory_limit_hard_bytes -1", {"memory_limit_hard_bytes": -1}), ("-logtostderr", {"logtostderr": True}),
    ("--logtostderr=YES --nologtostderr", {"logtostderr": False}), ("--fs_wal_dir=a=b", {"fs_wal_dir": "a=b"}),
    ("--rpc_encryption=required --rpc_encryption=Disabled", {"rpc_encryption": "disabled"})])
def test_gflags_spellings_are_accepted(line: str, given: dict[str, object]) -> None:
    assert flags_of(*line.split()).given == given


def test_an_unknown_flag_is_a_warning_and_takes_its_value_along() -> None:
    flags = flags_of("--rpc_num_service_threads", "20", "--fs_data_dir=x", "--never_fsync", "--v=1")
    assert flags.given == {"v": 1} and len(flags.warnings) == 3
    assert "did you mean --fs_data_dirs?" in flags.warnings[1]


@pytest.mark.parametrize("argument", ["--rpc_authenticaton=required", "--rpc_encrpytion=required", "--users_acl=a",
                                      "--encrypt_data_at_res", "--webserver_certificate_files=c"])
def test_a_misspelled_protection_is_not_passed_over(argument: str) -> None:
    with pytest.raises(InvalidArgument, match="did you mean"):
        flags_of(argument)


@pytest.mark.parametrize("argument", ["--rpc_tls_ciphersuites=TLS_AES_256_GCM_SHA384", "--enable_multi_tenancy",
                                      "--enable_multi_tenancy", "--use_hybrid_clock=false", "--time_source=builtin"])
def test_flags_for_unsupported_features_are_refused_by_name(argument: str) -> None:
    with pytest.raises(Unsupported, match=argument.partition("=")[0]):
        flags_of(argument)


@pytest.mark.parametrize(("line", "said"), [
    ("--v=much", "an integer"), ("--webserver_port=65536", "65535"), ("--fs_wal_dir --v=1", "needs a value"),
    ("--logtostderr false", "is not a flag"), ("--nologtostderr=1", "takes no value"),
    ("--Keytab_File=k", "must be written in lower case"),
    ("--server_dump_info_format=xml", "json, pb"), ("--flagfile=/", "cannot read"), ("--fromenv=v", "FLAGS_v")])
def test_a_bad_value_is_named(line: str, said: str) -> None:
    with pytest.raises(InvalidArgument, match=said):
        flags_of(*line.split())


def test_flags_come_from_the_environment_when_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLAGS_v", "3")
    assert flags_of("--tryfromenv=v,log_dir").given == {"v": 3}


@pytest.mark.parametrize("data", [
    TEXT.encode(), TEXT.encode("utf-8-sig"), TEXT.encode("utf-16"), TEXT.encode("cp1252"),
    TEXT.replace("\n", " \r\n\t").encode(), TEXT.replace("=", " = ").encode(), TEXT.replace("=", " ").encode(),
    TEXT.replace("/data/a b", '"/data/a b"').encode()], ids=range(8))
def test_a_flag_file_stands_for_its_lines(data: bytes, tmp_path: Path) -> None:
    (tmp_path / "f").write_bytes(data)
    assert flags_of("--flush_threshold_mb=1", f"--flagfile={tmp_path / 'f'}", "--nologtostderr").given == {
        "fs_wal_dir": "/data/a b", "logtostderr": False, "flush_threshold_mb": 64}


@pytest.mark.parametrize("line", ["keytab_file=k", "--fs_wal_dir=/a # logs", "--unknown --keytab_file=k", "--v=x",
                                  "--fs_wal_dir=/a \\"])
def test_a_doubtful_line_is_refused_with_its_number(line: str, tmp_path: Path) -> None:
    (tmp_path / "f").write_text(f"--v=1\n{line}\n")
    with pytest.raises(InvalidArgument, match="f line 2: "):
        flags_of(f"--flagfile={tmp_path / 'f'}")


def test_flag_files_that_include_each_other_do_not_loop(tmp_path: Path) -> None:
    (tmp_path / "f").write_text(f"--flagfile={tmp_path / 'f'}\n")
    with pytest.raises(InvalidArgument, match="more than 100"):
        flags_of(f"--flagfile={tmp_path / 'f'}")


def test_a_corrupt_flag_file_is_read_or_refused(tmp_path: Path) -> None:
    luck, refused = random.Random(1), 0
    for number in range(300):
        data = bytearray(TEXT.encode(luck.choice(["utf-8", "utf-16"])))
        for _ in range(luck.randint(1, 3)):
            data[luck.randrange(len(data))] = luck.randrange(256)
        (tmp_path / str(number)).write_bytes(data)
        try:
            flags_of(f"--flagfile={tmp_path / str(number)}")
        except InvalidArgument:
            refused += 1
    assert 0 < refused < 300


def test_addresses_get_the_default_port() -> None:
    flags = flags_of("--rpc_bind_addresses=a, b:1,[::1],c:0,a")
    assert addresses_of(flags, "rpc_bind_addresses", 7, any_port=True) == [("a", 7), ("b", 1), ("::1", 7), ("c", 0)]
    with pytest.raises(InvalidArgument, match="--rpc_bind_addresses: invalid address 'c:0'"):
        addresses_of(flags, "rpc_bind_addresses", 7)
    assert addresses_of(flags_of(), "rpc_bind_addresses", 7) == [("127.0.0.1", 7)]
