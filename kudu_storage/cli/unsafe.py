"""What the commands that can lose data share: they say what may be lost, and have --dry_run."""
import sys

import click

from kudu_storage.cli.output import ByteExactOutput

with_dry_run = click.option("--dry_run", "--dry-run", is_flag=True,
                            help="Check the arguments and print what would change and what may be lost. "
                                 "Change nothing.")


def announce(*sentences: str, dry_run: bool) -> bool:
    """Say what is about to happen, and return whether to do it.

    A real run uses standard error, so that its standard output is that of Kudu's tool.
    """
    stream = sys.stdout if dry_run else sys.stderr
    lines = (*sentences, "This was a dry run: nothing was changed.") if dry_run else sentences
    ByteExactOutput(stream).write("".join(f"{line}\n" for line in lines))
    stream.flush()
    return not dry_run
