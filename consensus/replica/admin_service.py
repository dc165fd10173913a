"""Serves the commands with which a client operates a group (consensus/client/admin.py). Runs in the replica's loop."""
import asyncio
import json
import secrets
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Any, Final

from consensus.raft.configuration import Change, ChangeType, MemberType
from consensus.raft.inputs import AppendNoOp
from consensus.replica.backups import backup_of
from consensus.replica.calls import ReplicaCalls
from consensus.replica.directory_transfer import PART_BYTES
from consensus.replica.snapshot_manager import Pin
from consensus.transport.client_wire import encode_response, error_outcome, result_outcome
from kudu_storage.common.background.blocking import to_the_end
from kudu_storage.common.value_json import decode_value
from kudu_storage.errors import (
    InvalidArgument,
    KuduStorageError,
    NotFound,
    ReplicaError,
    RequestDenied,
    Unsupported,
    WrongType,
)
from kudu_storage.fs.set_aside import copies_set_aside
from kudu_storage.rpc.services import Request

_OPEN_COMMANDS: Final = ("status", "probe", "hash")
_ADMIN_COMMANDS: Final = ("add", "promote", "remove", "force_remove", "transfer", "snapshot", "begin_backup",
                          "read_backup", "end_backup")
_BACKUP_IDLE_S: Final = 60.0
_BACKUPS_MAX: Final = 4


def checked_admins(admin: bool | str | Iterable[str], has_tls: bool) -> bool | tuple[str, ...]:
    """Validate RaftReplica's argument `admin`."""
    if isinstance(admin, bool):
        if admin and has_tls:
            raise InvalidArgument("with tls, admin must list the names in the administrators' certificates")
        return admin
    names = (admin,) if isinstance(admin, str) else tuple(admin) if isinstance(admin, Iterable) else ()
    if not names or not all(isinstance(name, str) and name for name in names):
        raise WrongType(f"admin must be True, False or a list of names, not {admin!r:.80}")
    if not has_tls:
        raise InvalidArgument("the names in admin cannot be verified without tls", advice="give tls, or admin=True")
    return names


class AdminService:
    """Each command is the method of its name, with an underscore before it."""

    def __init__(self, replica: ReplicaCalls, admins: bool | tuple[str, ...]) -> None:
        self._replica, self._admins = replica, admins
        self._backups: dict[str, tuple[Pin, asyncio.Timeout]] = {}

    async def serve(self, request: Request) -> bytes:
        try:
            command, *arguments = decode_value(bytes(request.message))
            if command in _ADMIN_COMMANDS:
                self._authorize(request)
            elif command not in _OPEN_COMMANDS:
                raise Unsupported(f"this member does not know the command {command!r:.80}")
            async with asyncio.timeout_at(request.deadline):
                return encode_response(0, result_outcome(await getattr(self, f"_{command}")(*arguments)))
        except KuduStorageError as error:
            return encode_response(0, error_outcome(error))
        except Exception as error:      # The state machine's own errors are for the operator too.
            return encode_response(0, error_outcome(ReplicaError(
                f"the command failed on member {self._replica.name}: {type(error).__name__}: {error}")))

    def _authorize(self, request: Request) -> None:
        if not self._admins:
            raise RequestDenied(f"member {self._replica.name} serves no commands that change or copy its group",
                                reason="NOT_ADMIN", advice="start it with RaftReplica(admin=...)")
        if self._admins is not True:
            names = json.loads(request.peer.identity.principal)
            if not any(fnmatchcase(name, pattern) for name in names for pattern in self._admins):
                raise RequestDenied(f"none of the names {names!r:.200} in the client's certificate is among the "
                                    f"administrators of member {self._replica.name}", reason="NOT_ADMIN")

    async def _status(self) -> dict[str, Any]:
        replica = self._replica
        status = replica.status()
        config, origin = status.pending_config or status.config, replica._core.origin
        members = {peer.peer_id: [replica._address_of(peer.peer_id), peer.member_type is MemberType.VOTER, peer.promote]
                   for peer in config.peers}
        fields = ("name", "term", "commit_index", "applied_index", "agreed_index", "snapshot_index")
        return {**{field: getattr(status, field) for field in fields}, **replica._readiness(),
                "role": status.role.name.lower(),
                "code_version": replica._comparison.versions.own, "group_id": origin.group_id,
                "is_new": not origin.admitted, "backup": backup_of(origin.incarnation),
                "config_index": config.opid_index, "members": members, "last": list(status.last),
                "set_aside": await to_the_end(copies_set_aside, replica.folder, replica.tablet_id)
                if status.set_aside else [],
                **({} if status.scrub is None else {"scrub_problems": status.scrub["problems"][:1]})}

    async def _probe(self) -> int:
        """Append an operation that changes nothing. Returns an index that a working member then applies."""
        before = self._replica._core.terms.last_index
        self._replica._raise_denied(await self._replica.ask(AppendNoOp, None))
        return before + 1

    async def _hash(self, index: int) -> str:
        member = self._replica._require_running()
        applier = self._replica._applier
        await member.until_applied(index)
        if index not in applier.hashes:
            raise NotFound("the member has restarted, or loaded a snapshot, during the check", advice="try again")
        if (found := applier.hashes[index]) is None:
            raise Unsupported("the state machine has no state_hash()")
        if isinstance(found, Exception):
            raise found
        return found

    async def _add(self, name: str, address: str, learner: bool) -> None:
        await self._replica.change_config(add={name: address}, learner=learner, timeout=None)

    async def _promote(self, name: str) -> str | None:
        """Mark a learner for the automatic promotion. Returns why it is not a voter yet, or None if it is."""
        replica = self._replica
        await replica._read_index(None)
        peer = replica._core.configs.committed.peer(name)
        if peer is not None and peer.member_type is MemberType.VOTER:
            return None
        if peer is None or not peer.promote:
            await replica.change_config(changes=[Change(ChangeType.MODIFY, name, MemberType.VOTER)], dry_run=True)
            await replica.change_config(changes=[Change(ChangeType.MODIFY, name, promote=True)], timeout=None)
        return replica._comparison.why_not_promotable(name) or "it has not caught up yet"

    async def _remove(self, name: str) -> None:
        await self._replica.change_config(remove=[name], timeout=None)

    async def _force_remove(self, name: str) -> None:
        await self._replica.change_config(remove=[name], force=True, timeout=None)

    async def _transfer(self, to: str | None) -> str:
        return (await self._replica.transfer_leadership(to, None)).leader

    async def _snapshot(self) -> list[int]:
        await self._replica.read_barrier(None, on_follower=True)
        return list(await self._replica.snapshot())

    # -- backups -------------------------------------------------------------------------------------------------------
    async def _begin_backup(self, is_encrypted: bool) -> tuple[str, int]:
        """Take and pin a snapshot. Returns a token for it, and the size of its file."""
        if self._replica._key_provider is not None and not is_encrypted:
            raise InvalidArgument(f"the files of member {self._replica.name} are encrypted, so a backup needs a key")
        await self._snapshot()
        if len(self._backups) >= _BACKUPS_MAX:
            raise RequestDenied(f"the member is sending {_BACKUPS_MAX} backups already", advice="wait for one to end")
        token, pin = secrets.token_hex(16), await self._replica._snapshots.pin()
        self._backups[token] = pin, asyncio.timeout(_BACKUP_IDLE_S)
        self._replica._spawn(self._hold(token))
        return token, len(pin.file)

    async def _hold(self, token: str) -> None:
        pin, idle = self._backups[token]
        try:
            async with idle:
                await asyncio.Event().wait()
        except TimeoutError:
            pass
        finally:
            del self._backups[token]
            self._replica._snapshots.unpin(pin)

    async def _read_backup(self, token: str, offset: int) -> bytes:
        """Return a part of the snapshot file, or behind its end a part of the concatenated files of its directory."""
        pin = self._extend(token, _BACKUP_IDLE_S)
        if offset < len(pin.file) or pin.manifest is None:
            return pin.file[offset:offset + PART_BYTES]
        return await to_the_end(self._replica._snapshots.directories.read, pin.manifest, offset - len(pin.file),
                               PART_BYTES)

    async def _end_backup(self, token: str) -> None:
        self._extend(token, 0.0)

    def _extend(self, token: str, seconds: float) -> Pin:
        if token not in self._backups or self._backups[token][1].expired():
            raise NotFound("the member has restarted during the backup, or has waited too long for the client")
        pin, idle = self._backups[token]
        idle.reschedule(asyncio.get_running_loop().time() + seconds)
        return pin
