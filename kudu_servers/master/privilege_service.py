"""PrivilegeService, by which `privileges check` and `cluster doctor` ask a master about its policy.

The RPCs are described in kudu_storage/common/protos/kudu_storage/privileges.proto.
May not touch: files. Runs on the event loop.
"""
from typing import Final

from consensus.transport.codes import AppStatus
from kudu_servers.base.access import Callers
from kudu_servers.base.generic import printable
from kudu_servers.master.authorization import FLAG, resource_named
from kudu_servers.master.catalog_manager import CatalogManager
from kudu_servers.master.rules.refusals import MasterRefusal, not_authorized
from kudu_storage.client.admin.privileges.explanation import Explanation, explain
from kudu_storage.client.admin.privileges.policy import Action, Resource
from kudu_storage.common.limits import COLUMN_COUNT_MAX
from kudu_storage.common.protos import pb
from kudu_storage.rpc.services import Request, Service, with_messages

SERVICE: Final = "kudu_storage.PrivilegeService"


class PrivilegeService:
    def __init__(self, manager: CatalogManager) -> None:
        self._manager, self._base, self._authorizer = manager, manager.base, manager.authorizer

    def serve(self) -> None:
        methods = {"CheckPrivilege": with_messages(pb.CheckPrivilegeRequestPB, self._check_privilege),
                   "GetPolicyStatus": with_messages(pb.GetPolicyStatusRequestPB, self._policy_status)}
        self._base.serve(Service(SERVICE, methods), Callers.SERVERS, CheckPrivilege=Callers.USERS | Callers.SERVERS)

    def _policy_status(self, _: object, __: Request) -> pb.GetPolicyStatusResponsePB:
        return pb.GetPolicyStatusResponsePB(checksum=self._authorizer.checksum, failure=self._authorizer.failure)

    def _check_privilege(self, message: pb.CheckPrivilegeRequestPB, request: Request) -> pb.CheckPrivilegeResponsePB:
        caller = request.peer.user
        response = pb.CheckPrivilegeResponsePB(user=printable(message.user if message.HasField("user") else caller))
        try:
            if self._base.access.is_trusted(caller):
                response.warnings.extend(self._authorizer.warnings())
            elif response.user != caller:
                raise not_authorized("only a superuser may ask about the privileges of another user")
            self._fill(caller, message, response)
        except MasterRefusal as refusal:
            refusal.fill(response.error)
        return response

    def _fill(self, caller: str, message: pb.CheckPrivilegeRequestPB, response: pb.CheckPrivilegeResponsePB) -> None:
        action = _validated_action(message)
        columns = [printable(name) for name in message.columns]
        catalog = self._manager.leading().catalog
        table = resource_named(catalog, printable(message.table_name))
        if message.with_hidden_tables:
            response.has_hidden_tables = self._authorizer.hides_tables(caller, catalog)
        own = self._authorizer.privileges_of(caller)
        # An error about a column must not reveal a hidden table.
        is_visible = own is None or own.allows(Action.METADATA, table)
        if is_visible and table.columns and (unknown := set(columns) - {column.name for column in table.columns}):
            raise MasterRefusal(f"table {table.name!r} has no column {min(unknown)!r}", AppStatus.NOT_FOUND)
        response.is_allowed, reasons = self._explain(response.user, action, table, columns)
        response.reasons.extend(reasons)
        if is_visible:
            response.reasons.append("No table has that name." if table.owner is None else
                                    f"The table's owner is {table.owner!r}." if table.owner else
                                    "The table has no owner.")

    def _explain(self, user: str, action: Action, table: Resource, columns: list[str]) -> Explanation:
        access = self._base.access
        if access.is_superuser(user):
            return Explanation(True, [f"User {user!r} is a superuser, whom no policy restricts."])
        if not access.is_user(user):
            return Explanation(False, [f"User {user!r} is not in --user_acl."])
        if (privileges := self._authorizer.privileges_of(user)) is not None:
            return explain(privileges, action, table, columns)
        if self._authorizer.checksum:
            return Explanation(True, [f"User {user!r} is the service user, whom no policy restricts."])
        return Explanation(True, [f"The leader master has no --{FLAG}, so every user has all privileges."])


def _validated_action(message: pb.CheckPrivilegeRequestPB) -> Action:
    if message.action not in tuple(Action):
        raise MasterRefusal(f"the action must be one of {', '.join(Action)}, not {message.action!r:.80}")
    if message.columns and message.action != Action.SELECT:
        raise MasterRefusal("only the action select can be limited to columns")
    if len(message.columns) > COLUMN_COUNT_MAX:
        raise MasterRefusal(f"a request may name at most {COLUMN_COUNT_MAX} columns")
    return Action(message.action)
