"""Every method that a server has is called by a stranger and by a user, so that a new one cannot stay open unseen."""
import asyncio

import pytest

from consensus.transport.addresses import split_address
from kudu_servers.master import Master
from kudu_servers.tserver.server import TabletServer
from kudu_storage.errors import RemoteError
from kudu_storage.rpc import ConnectionOptions, Method, connect

OF_BOTH = {"GetStatus", "ServerClock", "Ping"}
OF_TABLET_SERVERS = {"Write", "Scan", "ScannerKeepAlive", "ExpireRows", "GetStatistics", "HoldTablet", "RenewHold",
                     "Checksum", "SplitKeyRange", "ListTablets", "WatchTablets"}
OF_MASTERS = {"ConnectToMaster", "GetMasterRegistration", "ListMasters", "ListTabletServers", "CreateTable",
              "IsCreateTableDone", "AlterTable", "IsAlterTableDone", "DeleteTable", "RecallDeletedTable", "ListTables",
              "ListInFlightTables", "GetTableSchema", "GetTableStatistics", "GetTableLocations", "GetTabletLocations",
              "CheckPrivilege"}


async def open_to(user, server):
    registry, found = server.manager.host.shared.endpoint.registry, set()
    connection = await connect(*split_address(server.address), ConnectionOptions(user))
    for service in registry.names():
        for method in registry.find(service).methods:
            try:
                await connection.call(Method(service, method), b"", timeout_s=60)
            except RemoteError as error:
                if "unauthorized access" in str(error):
                    continue
            found.add(method)
    await connection.close()
    return found


@pytest.mark.parametrize(("kind", "flags", "for_users"), [
    (TabletServer, {"tserver_master_addrs": ""}, OF_TABLET_SERVERS), (Master, {}, OF_MASTERS)])
def test_stranger_may_call_nothing_and_a_user_only_what_clients_need(tmp_path, kind, flags, for_users):
    async def run():
        async with kind(fs_wal_dir=tmp_path, rpc_bind_addresses="127.0.0.1:0", webserver_enabled=False,
                        user_acl="a_user", rpc_authentication="optional", **flags) as server:
            await server.ready()
            assert await open_to("a_stranger", server) == set()
            assert await open_to("a_user", server) == OF_BOTH | for_users

    asyncio.run(run())
