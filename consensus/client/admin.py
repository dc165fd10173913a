"""The calls with which a client operates a group. consensus/replica/admin_service.py serves them."""
import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

from consensus.client.background import run_blocking
from consensus.client.reports import (
    GroupStatus,
    MemberStatus,
    StateCheck,
    behind,
    error_text,
    group_status,
    is_foreign,
    newest_of,
    with_problems,
)
from consensus.client.session import Session
from consensus.member.timeouts import seconds_of
from consensus.replica._native import TIMEOUT_S
from consensus.replica.backups import Backup, NewDirectory
from consensus.replica.readiness import BEHIND
from consensus.replica.recovery import tablet_id_of
from consensus.replica.snapshots import decode
from consensus.transport.client_wire import CHECK_REQUEST
from kudu_storage.common import arguments
from kudu_storage.common.background.blocking import to_the_end
from kudu_storage.common.opid import OpId
from kudu_storage.common.times import Duration
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFrame,
    InvalidArgument,
    KuduStorageError,
    NotFound,
    NotLeader,
    RequestDenied,
    Timeout,
)
from kudu_storage.fs.files.key_providers import KeyProvider, provider_of

LONG_TIMEOUT_S: Final = 600.0       # for the calls that read an entire state
_STATUS_S: Final = 2.0
_HANDOVER_S: Final = 4.0
_PAUSE_S: Final = 0.1


class AdminCalls:
    """The administrative methods of a ReplicaClient. Each has a twin for asyncio, whose name begins with "a".

    All but `status()` and `check()` raise `RequestDenied` unless the member was started with `admin=`. After a
    `Timeout` or a lost connection, `status()` shows whether a change has happened.
    """

    _peers: Mapping[str, str]
    _group: str

    def _session(self) -> Session:
        raise NotImplementedError

    def status(self, timeout: Duration | None = _STATUS_S) -> GroupStatus:
        """Ask every member for its status, and replicate an empty operation, which `apply()` does not see.

        A member has a `problem` unless it responds within the timeout, applies that operation within another, is ready
        as `RaftReplica.ready()` defines it, and its scrub has found nothing.
        """
        return run_blocking(self.astatus(timeout))

    def add(self, name: str, address: str, *, learner: bool = False, timeout: Duration | None = TIMEOUT_S) -> None:
        """Add a member that runs with `join=True`. Unless `learner`, it becomes a voter once it has caught up."""
        run_blocking(self.aadd(name, address, learner=learner, timeout=timeout))

    def promote(self, name: str, timeout: Duration | None = TIMEOUT_S) -> None:
        """Make a learner a voter once it has caught up, and wait for that. It may still happen after a `Timeout`."""
        run_blocking(self.apromote(name, timeout))

    def remove(self, name: str, timeout: Duration | None = TIMEOUT_S, *, force: bool = False) -> None:
        """Remove a member, if the others can commit or with `force`. A leader first hands the leadership over."""
        run_blocking(self.aremove(name, timeout, force=force))

    def transfer(self, to: str | None = None, timeout: Duration | None = TIMEOUT_S) -> str:
        """Transfer the leadership to this voter, or else to any that has caught up. Returns the new leader's name."""
        return run_blocking(self.atransfer(to, timeout))

    def snapshot(self, member: str | None = None, timeout: Duration | None = LONG_TIMEOUT_S) -> OpId:
        """Have a member, by default the leader, take a snapshot. Returns the id of its last operation."""
        return run_blocking(self.asnapshot(member, timeout))

    def check(self, timeout: Duration | None = LONG_TIMEOUT_S) -> StateCheck:
        """Compare the members' `state_hash()` after the same operation. They apply nothing while they compute it."""
        return run_blocking(self.acheck(timeout))

    def backup(self, path: str | os.PathLike[str], *, member: str | None = None, key: bytes | None = None,
               timeout: Duration | None = LONG_TIMEOUT_S) -> Backup:
        """Copy the group's state, with all that was acknowledged before this call, for `consensus.restore()`.

        Args:
            path: A new or empty directory on this machine.
            member: The member that takes and sends the snapshot. By default, the leader.
            key: 32 secret bytes with which the backup is encrypted. It is required if the member has a key.
            timeout: Seconds to wait for the snapshot, and for each part of it.
        """
        return run_blocking(self.abackup(path, member=member, key=key, timeout=timeout))

    async def astatus(self, timeout: Duration | None = _STATUS_S) -> GroupStatus:
        """Like `status()`, for asyncio."""
        addresses, views = await self._views(seconds := seconds_of(timeout))
        if (status := group_status(addresses, views)).leader is None:
            return status
        clock, limit_s = asyncio.get_running_loop().time, TIMEOUT_S if seconds is None else seconds
        leader, begun_s = status.leader, clock()
        try:
            async with _limited(limit_s):
                probe_index = int(await self._session().command(addresses[leader], None, "probe"))
        except KuduStorageError as error:
            return with_problems(status, {leader: f"it has not committed an empty operation: {error_text(error)}"})
        while behind(status, probe_index) and (waited_s := clock() - begun_s) < limit_s:
            await asyncio.sleep(min(_PAUSE_S / 20 + waited_s, _PAUSE_S))
            addresses, views = await self._views(seconds, views)
            status = group_status(addresses, views)
        return with_problems(status, behind(status, probe_index), probe_index)

    async def aadd(self, name: str, address: str, *, learner: bool = False,
                   timeout: Duration | None = TIMEOUT_S) -> None:
        """Like `add()`, for asyncio."""
        async with _limited(timeout) as causes:
            await self._at(None, causes, "add", name, address, bool(learner))

    async def apromote(self, name: str, timeout: Duration | None = TIMEOUT_S) -> None:
        """Like `promote()`, for asyncio."""
        async with _limited(timeout) as causes:
            await self._find(name, causes)
            _, why = await self._at(None, causes, "promote", name)
            while why:
                causes[:] = [f"{name} stays marked for promotion, but {why}"]
                await asyncio.sleep(_PAUSE_S)
                _, why = await self._at(None, [], "promote", name)

    async def aremove(self, name: str, timeout: Duration | None = TIMEOUT_S, *, force: bool = False) -> None:
        """Like `remove()`, for asyncio."""
        async with _limited(timeout) as causes:
            status, _ = await self._find(name, causes)
            if [member.name for member in status.members if member.is_voter] == [name]:
                raise RequestDenied(f"{name} is the group's only voter", reason="NO_QUORUM")
            await self._at(None, causes, "force_remove" if force else "remove", name)

    async def atransfer(self, to: str | None = None, timeout: Duration | None = TIMEOUT_S) -> str:
        """Like `transfer()`, for asyncio."""
        async with _limited(timeout) as causes:
            return str((await self._at(None, causes, "transfer", await self._successor(to, causes)))[1])

    async def asnapshot(self, member: str | None = None, timeout: Duration | None = LONG_TIMEOUT_S) -> OpId:
        """Like `snapshot()`, for asyncio."""
        async with _limited(timeout) as causes:
            return OpId(*(await self._at(member, causes, "snapshot"))[1])

    async def acheck(self, timeout: Duration | None = LONG_TIMEOUT_S) -> StateCheck:
        """Like `check()`, for asyncio."""
        async with _limited(timeout) as causes:
            status, leader = await self._find(None, causes)
            index = await self._session().mark(leader.address, CHECK_REQUEST)
        errors = {one.name: one.problem for one in status.members if one.problem and one.problem != BEHIND}
        asked = {one.name: one.address for one in status.members if one.name not in errors}
        found = await self._ask_each(asked, seconds_of(timeout), "hash", index)
        errors |= {name: error_text(error) for name, error in found.items() if isinstance(error, Exception)}
        return StateCheck(index, {name: value for name, value in found.items() if name not in errors}, errors)

    async def abackup(self, path: str | os.PathLike[str], *, member: str | None = None, key: bytes | None = None,
                      timeout: Duration | None = LONG_TIMEOUT_S) -> Backup:
        """Like `backup()`, for asyncio."""
        return await self._back_up(arguments.directory(path, "path must be the path of a directory"), member,
                                   provider_of(key), seconds_of(timeout))

    async def _back_up(self, path: str, member: str | None, provider: KeyProvider | None,
                       timeout: float | None) -> Backup:
        async def read(offset: int) -> bytes:
            if not (part := await session.command(address, timeout, "read_backup", token, offset)):
                raise BadFrame(f"the member has sent no data at offset {offset} of its snapshot")
            return bytes(part)

        session, new, token = self._session(), NewDirectory(path, tablet_id_of(self._group)), None
        try:
            await to_the_end(new.create, f"a backup of the group {self._group}", provider)
            async with _limited(timeout) as causes:
                address, (token, file_bytes) = await self._at(member, causes, "begin_backup", provider is not None)
            file = bytearray()
            while len(file) < file_bytes:
                file += await read(len(file))
            snapshot, offset = await to_the_end(decode, bytes(file)), 0
            if (manifest := snapshot.manifest) is not None:
                await to_the_end(new.directories.prepare, manifest)
                while offset < manifest.size_bytes:
                    part = await read(file_bytes + offset)
                    await to_the_end(new.directories.write, manifest, offset, memoryview(part))
                    offset += len(part)
            return await to_the_end(new.finish, snapshot)
        finally:
            await to_the_end(new.discard)
            if token is not None:       # Each failed attempt would otherwise keep a copy on the member's disk.
                with contextlib.suppress(KuduStorageError):
                    await session.command(address, _STATUS_S, "end_backup", token)

    async def _successor(self, to: str | None, causes: list[str]) -> str:
        """A successor must first have applied what is committed now, or writes would wait for its state machine."""
        _, leader = await self._find(None, causes)
        while to != leader.name:
            status, _ = await self._find(to, causes)
            others = [one for one in status.members if one.name == to or (to is None and one.name != leader.name)]
            if not any(one.is_voter for one in others):
                raise RequestDenied(f"{to} is not a voter" if to else "there is no other voter", reason="NOT_A_VOTER")
            if ready := [one.name for one in others if one.is_voter and not one.problem
                         and (one.applied_index or 0) >= (leader.commit_index or 0)]:
                return ready[0]
            causes[:] = [f"{one.name}: {one.problem or 'it has not applied all operations yet'}" for one in others]
            await asyncio.sleep(_PAUSE_S)
        return leader.name

    async def _at(self, member: str | None, causes: list[str], *command: Any) -> tuple[str, Any]:
        """Run a command on a member, or on whichever leads. Returns its address and the result."""
        refusal: list[str] = []
        while True:
            _, found = await self._find(member, causes, is_asked=True)
            causes[:] = [f"{found.name} has not completed it", *refusal]
            try:
                return found.address, await self._session().command(found.address, None, *command)
            except NotLeader as error:
                causes[:] = [error.detail]
            except RequestDenied as error:
                causes[:] = refusal = [error.detail]
                if error.reason == "PEER_IS_LEADER":        # It is to be removed.
                    successor = await self._successor(None, causes)
                    with contextlib.suppress(TimeoutError):     # The successor may crash before its election.
                        async with asyncio.timeout(_HANDOVER_S):
                            await self._at(None, causes, "transfer", successor)
                elif not error.is_temporary:
                    raise
            await asyncio.sleep(_PAUSE_S)

    async def _find(self, member: str | None, causes: list[str], *, is_asked: bool = False
                    ) -> tuple[GroupStatus, MemberStatus]:
        """Wait for a leader. Returns the status of the group, and that of this member or else of the leader."""
        while (status := group_status(*(responses := await self._views(_STATUS_S)))).leader is None:
            causes[:] = ["the group has no leader", *(f"{one.name}: {one.problem}" for one in status.members
                                                      if one.problem)]
            await asyncio.sleep(_PAUSE_S)
        found, views = {one.name: one for one in status.members}, responses[1]
        if member is not None and member not in found:
            raise InvalidArgument(f"there is no member named {member!r:.80}", advice=", ".join(found))
        if member is not None and is_asked and is_foreign(views[member], newest_of(views)):
            raise InvalidArgument(f"member {member} belongs to another group with the same name")
        return status, found[member or status.leader]

    async def _views(self, timeout: float | None, earlier: Mapping[str, Any] | None = None
                     ) -> tuple[dict[str, str], dict[str, Any]]:
        """Return the addresses of the listed members and of those that they name, and the status or error of each.

        Those with an error in `earlier` are not waited for again.
        """
        addresses = dict(self._peers)
        views: dict[str, Any] = {name: view for name, view in (earlier or {}).items() if isinstance(view, Exception)}
        while unasked := {name: address for name, address in addresses.items() if name not in views}:
            views |= await self._ask_each(unasked, timeout, "status")
            for name, (address, *_) in (newest_of(views) or {}).get("members", {}).items():
                addresses.setdefault(name, address)
        errors = list(views.values())
        if all(isinstance(error, AuthenticationRefused | NotFound) for error in errors):
            raise errors[0]     # Waiting does not help with these.
        self._session().warn_of_founder(newest_of(views), views)
        return addresses, views

    async def _ask_each(self, addresses: Mapping[str, str], timeout: float | None, *command: Any) -> dict[str, Any]:
        session = self._session()
        found = await asyncio.gather(*(session.command(address, timeout, *command) for address in addresses.values()),
                                     return_exceptions=True)
        return dict(zip(addresses, found, strict=True))


@contextlib.asynccontextmanager
async def _limited(timeout: Duration | None) -> AsyncIterator[list[str]]:
    """Yield a list for what the block is waiting for, which a Timeout then tells."""
    causes: list[str] = []
    try:
        async with (limit := asyncio.timeout(seconds := seconds_of(timeout))):
            yield causes
    except TimeoutError:
        if not limit.expired():
            raise
        raise Timeout("; ".join([f"the command did not complete within {seconds:g} s", *causes])) from None
