"""`kudu-storage` run in this process, and the real tool beside it with the same arguments."""
import io
import sys
from dataclasses import dataclass

import pytest
from support.advised_options import OPTION, command_in, commands, options_of, unknown_options
from support.real_kudu import oracle

from kudu_storage.cli.main import main


@dataclass(frozen=True)
class Ended:
    """What a command left."""

    returncode: int
    stdout: str
    stderr: str

    @property
    def lines(self) -> list[str]:
        return self.stdout.splitlines()


def run_ours(*arguments: str) -> Ended:
    """Standard output and error are byte streams with text on top, as a process has them.

    Fails if standard error advises an option that the command lacks.
    """
    out, err = (io.TextIOWrapper(io.BytesIO(), encoding="utf-8", errors="surrogateescape", write_through=True)
                for _ in range(2))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", out)
        patch.setattr(sys, "stderr", err)
        with pytest.raises(SystemExit) as ended:
            main(list(arguments))
    code = ended.value.code
    texts = [stream.buffer.getvalue().decode("utf-8", "surrogateescape") for stream in (out, err)]
    if OPTION.search(texts[1]) and (name := command_in(arguments)):
        given = {f"--{argument.lstrip('-').partition('=')[0]}" for argument in arguments}
        # An option that no command has may be a flag of real Kudu, in an error that one of its servers has sent.
        wrong = [option for option in unknown_options(texts[1], name) - given
                 if any(option in options_of(other) for other in commands())]
        assert not wrong, f"`{name}` lacks {wrong}: {texts[1]}"
    return Ended(0 if code is None else int(code), *texts)


def succeeds(*arguments: str) -> str:
    """The standard output of a command that must succeed."""
    done = run_ours(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


def refusal(*arguments: str) -> str:
    """The standard error of a command that must exit with 1."""
    done = run_ours(*arguments)
    assert done.returncode == 1, done.stdout
    return done.stderr


def both(cluster: oracle.MiniCluster, *arguments: str) -> tuple[Ended, Ended]:
    """What the real tool leaves, and ours. MASTERS in an argument stands for the cluster's."""
    given = [argument.replace("MASTERS", cluster.master_address) for argument in arguments]
    done = cluster.binaries.run(*given)
    return Ended(done.returncode, done.stdout, done.stderr), run_ours(*given)
