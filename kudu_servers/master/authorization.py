"""--authz_policy_file: decides who may use which table, and what a user's authorization token grants.

- Superusers and the service user are exempt, so no policy hides a table from ksck or stops the doctor's probes.
- A request is checked against the same state of the catalog that serves it: a change under the leader's lock, and a
  lookup without yielding to the event loop.
- A user without METADATA gets the same error whether or not a name is in use, and learns no name from an ID.
- A master that cannot load its policy does not start. One that cannot reload it keeps the last good one.
Runs on the event loop; an executor reads the file.
"""
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, Final

from consensus.transport.codes import AppStatus
from kudu_servers.base.generic import printable
from kudu_servers.base.reloading import Watch
from kudu_servers.base.server import ServerBase
from kudu_servers.master.leader.catalog import Catalog
from kudu_servers.master.leader.signal import Signal
from kudu_servers.master.rules.entries import is_soft_deleted
from kudu_servers.master.rules.privileges import Need, needs_of, needs_to_create, resource_of
from kudu_servers.master.rules.refusals import MasterRefusal, not_authorized
from kudu_servers.master.state.tservers import TServer, TServers
from kudu_storage.client.admin.internal_tables import is_internal
from kudu_storage.client.admin.privileges.policy import Action, Policy, Privileges, Resource
from kudu_storage.client.admin.privileges.policy_file import read_policy
from kudu_storage.common.background.blocking import in_thread
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument

FLAG: Final = "authz_policy_file"
_REFRESH_S: Final = 10.0


class Authorizer:
    """One master's policy. Without one, it allows everything."""

    def __init__(self, base: ServerBase, tservers: TServers) -> None:
        self._base, self._tservers = base, tservers
        self._read = partial(read_policy, base.flags[FLAG])
        self._watch: Watch[Policy] | None = None
        self._reloaded = Signal()

    # -- the policy ----------------------------------------------------------------------------------------------------
    async def open(self) -> None:
        """Load the policy before the master listens. Raises InvalidArgument or Unsupported."""
        base = self._base
        if not base.flags[FLAG]:
            return
        if "*" in base.flags.items_of("superuser_acl"):
            raise InvalidArgument(f"--{FLAG} would have no effect, because --superuser_acl=* exempts every user")
        self._watch = await base.reloader.watch(FLAG, [base.flags[FLAG]], self._read, lambda _: self._reloaded.notify())
        await in_thread(base.keyring.make_keys)

    async def refresh(self) -> None:
        """Return once the file's present content is in effect. Raises MasterRefusal."""
        if self._watch is None:
            return
        self._watch.request()
        try:
            wanted = await in_thread(self._read)
        except InvalidArgument as error:
            raise MasterRefusal(f"the last good policy stays in use: {error}") from None
        if not await self._reloaded.until(lambda: self.checksum == wanted.checksum and not self.failure, _REFRESH_S):
            raise MasterRefusal("the policy file has changed while it was reloaded", AppStatus.ABORTED)

    @property
    def has_policy(self) -> bool:
        return self._watch is not None

    @property
    def checksum(self) -> int:
        """The checksum of the policy in use, or 0 without one."""
        return 0 if self._watch is None else self._watch.value.checksum

    @property
    def failure(self) -> str | None:
        """Why the last reload failed, if it did."""
        return None if self._watch is None or self._watch.failure is None else printable(self._watch.failure)

    def unenforcing_servers(self) -> list[TServer]:
        """Return the live tablet servers that do not enforce the policy, or do not say whether they do."""
        return [server for server in self._tservers.by_uuid.values()
                if self.checksum and not server.enforces_access and not self._tservers.is_dead(server)]

    def warnings(self) -> Iterator[str]:
        """Yield a sentence for each reason why the policy file may not be in effect."""
        if self.failure:
            yield f"The policy file cannot be reloaded, so the last good policy stays in use: {self.failure}."
        if self.checksum and self._base.flags["rpc_authentication"] != "required":
            yield "Clients can claim any user name, because --rpc_authentication is not required."
        for server in self.unenforcing_servers():
            yield f"The {enforcement_warning(server)}."

    def privileges_of(self, user: str) -> Privileges | None:
        """Return the user's privileges, or None if no policy restricts the user."""
        if self._watch is None or self._base.access.is_trusted(user):
            return None
        return Privileges(self._watch.value, user)

    # -- requests ------------------------------------------------------------------------------------------------------
    def check(self, user: str, catalog: Catalog, request: Any) -> None:
        """Raise MasterRefusal unless the user may make this request about tables."""
        privileges = self.privileges_of(user)
        if privileges is None or isinstance(request, pb.ListTablesRequestPB | pb.ListInFlightTablesRequestPB):
            return
        if isinstance(request, pb.CreateTableRequestPB):
            _require(privileges, needs_to_create(request, user))
        elif isinstance(request, pb.GetTabletLocationsRequestPB):
            # The whole request is refused, since clients take an error for one tablet to mean that it was dropped.
            for table in {tablet.table for tablet in map(catalog.tablets.get, request.tablet_ids) if tablet}:
                _require_visible(privileges, resource_of(table.entry), "the table of a requested tablet")
        elif request.table.HasField("table_id"):
            if (found := catalog.tables.get(request.table.table_id)) is not None:
                resource = resource_of(found.entry)
                _require_visible(privileges, resource, f"the table with the ID {printable(found.id)}")
                _require(privileges, needs_of(request, resource))
        elif request.table.HasField("table_name"):
            resource = resource_named(catalog, printable(request.table.table_name))
            _require(privileges, [(Action.METADATA, resource)])
            if resource.owner is not None:
                _require(privileges, needs_of(request, resource))

    def filter(self, user: str, catalog: Catalog, response: object) -> None:
        """Remove from a list of tables those that the user may not see, and the row counts that need SELECT."""
        if not isinstance(response, pb.ListTablesResponsePB | pb.ListInFlightTablesResponsePB) \
                or (privileges := self.privileges_of(user)) is None:
            return
        for index in reversed(range(len(response.tables))):
            table = resource_of(catalog.tables[response.tables[index].id].entry)
            if not privileges.allows(Action.METADATA, table):
                del response.tables[index]
            elif isinstance(response, pb.ListTablesResponsePB) and not privileges.allows(Action.SELECT, table):
                response.tables[index].ClearField("live_row_count")

    def hides_tables(self, user: str, catalog: Catalog) -> bool:
        """Return whether filter() removes a table that should have backups. That reveals no name."""
        privileges = self.privileges_of(user)
        return privileges is not None and any(
            not (is_soft_deleted(table.entry) or is_internal(table.name)
                 or privileges.allows(Action.METADATA, resource_of(table.entry))) for table in catalog.by_name.values())

    def table_privilege(self, user: str, described: pb.GetTableSchemaResponsePB) -> pb.TablePrivilegePB:
        """Return the content of the user's token for a table."""
        table = Resource(described.table_name, described.owner, described.schema.columns)
        privileges = self.privileges_of(user)
        inserts, updates, deletes = (privileges is None or privileges.allows(action, table)
                                     for action in (Action.INSERT, Action.UPDATE, Action.DELETE))
        columns = None if privileges is None else privileges.selectable_columns(table)
        granted = pb.TablePrivilegePB(table_id=printable(described.table_id), scan_privilege=columns is None,
                                      insert_privilege=inserts, update_privilege=updates, delete_privilege=deletes)
        for column in columns or ():
            granted.column_privileges[column.id].scan_privilege = True
        return granted


def resource_named(catalog: Catalog, name: str) -> Resource:
    table = catalog.by_name.get(name.encode())
    return Resource(name) if table is None else resource_of(table.entry)


def enforcement_warning(server: TServer) -> str:
    if server.enforces_access is None:
        return (f"{server} does not report whether it enforces the policy; `cluster doctor` checks its "
                "--tserver_enforce_access_control")
    return (f"{server} does not enforce the policy, so every user can read and write its replicas; give it "
            "--tserver_enforce_access_control")


def _require(privileges: Privileges, needs: Iterable[Need]) -> None:
    for action, table in needs:
        if not privileges.allows(action, table):
            raise _denial(privileges, action, f"table {table.name!r:.300}")


def _require_visible(privileges: Privileges, table: Resource, description: str) -> None:
    if not privileges.allows(Action.METADATA, table):
        # The error must not show whether the table exists.
        raise _denial(privileges, Action.METADATA, description)


def _denial(privileges: Privileges, action: Action, description: str) -> MasterRefusal:
    return not_authorized(f"user {privileges.user!r:.300} lacks the privilege {action.name} on {description}")
