"""`kudu-storage pbc ...`: commands that inspect protobuf containers. The work is in fs/files/pb_dump.py."""
from typing import cast

import click

from kudu_storage.cli.flags import FlagGroup
from kudu_storage.cli.keys import with_file_keys
lazy from kudu_storage.cli.output import ByteExactOutput
lazy from kudu_storage.fs.files.pb_dump import DumpFormat, dump_container


@click.group(cls=FlagGroup)
def pbc() -> None:
    """Inspect protobuf container files: consensus and tablet metadata, instance files and block records."""


@pbc.command()
@click.argument("path", metavar="FILE", type=click.Path(exists=True, dir_okay=False))
@click.option("--oneline", is_flag=True, help="Print each message on one line.")
@click.option("--json", is_flag=True, help="Print each message as JSON on one line.")
@click.option("--json_pretty", "--json-pretty", is_flag=True, help="Print each message as indented JSON.")
@click.option("--debug", is_flag=True, help="Also print the file's header and each message's offset.")
@with_file_keys
def dump(path: str, oneline: bool, json: bool, json_pretty: bool, debug: bool) -> None:
    """Print the messages of a container FILE in the format of the kudu tool."""
    wanted = [name for name, given in (("oneline", oneline), ("json", json), ("json_pretty", json_pretty),
                                       ("debug", debug)) if given]
    if len(wanted) > 1:
        raise click.UsageError("specify only one of --debug, --oneline, --json and --json_pretty")
    dump_container(path, ByteExactOutput(), dump_format=cast("DumpFormat", wanted[0] if wanted else "default"))
