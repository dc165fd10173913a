"""Each RPC, command and page has a row in support/servers/roles.txt, so none is added without deciding who may use it.
"""
import click
import pytest
from support.servers.roles import role_rows
from support.waiting import in_loop

from kudu_servers.master import Master
from kudu_servers.tserver.server import TabletServer
from kudu_storage.cli.main import root


def check_rows(place, names):
    listed = {row.name for row in role_rows() if row.place == place}
    missing = "".join(f"\n?????  {place:7}  {name}" for name in sorted(names - listed))
    assert not missing, f"add these rows to tests/support/servers/roles.txt:{missing}"
    assert listed == names, f"remove the rows of {sorted(listed - names)}"


def commands_of(command, path=()):
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands_of(command.get_command(context, name), (*path, name))
    else:
        yield " ".join(path), command


def test_each_command_has_a_row_and_none_that_connects_is_local():
    commands = dict(commands_of(root))
    check_rows("command", set(commands))
    assert not [row.name for row in role_rows()
                if row.roles == "local" and "sasl_protocol_name" in [one.name for one in commands[row.name].params]]


@pytest.mark.parametrize(("place", "kind", "flags"), [
    ("tserver", TabletServer, {"tserver_master_addrs": ""}), ("master", Master, {})])
@in_loop
async def test_each_rpc_and_page_has_a_row(tmp_path, place, kind, flags):
    async with kind(fs_wal_dir=tmp_path, rpc_bind_addresses="127.0.0.1:0", webserver_enabled=False, **flags) as server:
        await server.ready()
        registry = server.manager.host.shared.endpoint.registry
        check_rows(place, {route.path for route in server.pages().routes}
                   | {f"{name}.{method}" for name in registry.names() for method in registry.find(name).methods})
