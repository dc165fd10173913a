"""The calls with which a client operates a group. consensus/replica/admin_service.py serves them."""
from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final

from consensus.client.background import run_blocking
from consensus.client.reports import GroupStatus, StateCheck, group_status, newest_of
from consensus.client.session import Session
from consensus.member.timeouts import seconds_of
from consensus.replica._calls import TIMEOUT_S
from consensus.replica.backups import Backup, NewDirectory
from consensus.replica.recovery import tablet_id_of
from consensus.replica.snapshots import decode
from consensus.replica.threads import in_thread
from kudu_storage.common import arguments
from kudu_storage.common.opid import OpId
from kudu_storage.errors import (
    AuthenticationRefused,
    BadFrame,
    InvalidArgument,
    NotFound,
    NotLeader,
    RequestDenied,
    Timeout,
)
from kudu_storage.fs.files.key_providers import KeyProvider, provider_of

LONG_TIMEOUT_S: Final = 600.0       # for the calls that read an entire state
_STATUS_S: Final = 2.0
_PAUSE_S: Final = 0.1
_PASSING: Final = ("CHANGE_PENDING", "TRANSFERRING")       # reasons of RequestDenied


class AdminCalls:
    """The administrative methods of a ReplicaClient. Each has a twin for asyncio, whose name begins with "a".

    All but `status()` and `check()` raise `RequestDenied` unless the member was started with `admin=`. After a
    `Timeout` or a lost connection, `status()` shows whether a change has happened.
    """

    _peers: Mapping[str, str]
    _group: str

    def _session(self) -> Session:
        raise NotImplementedError

    def status(self, timeout: float | None = _STATUS_S) -> GroupStatus:
        """Ask every member for its status. One that does not respond within the timeout has a `problem`."""
        return run_blocking(self.astatus(timeout))

    def add(self, name: str, address: str, *, learner: bool = False, timeout: float | None = TIMEOUT_S) -> None:
        """Add a member that runs with `join=True`. Unless `learner`, it becomes a voter once it has caught up."""
        run_blocking(self.aadd(name, address, learner=learner, timeout=timeout))

    def remove(self, name: str, timeout: float | None = TIMEOUT_S) -> None:
        """Remove a member, unless the others would have no majority. A leader first hands the leadership over."""
        run_blocking(self.aremove(name, timeout))

    def transfer(self, to: str | None = None, timeout: float | None = TIMEOUT_S) -> str:
        """Transfer the leadership to this voter, or else to any that has caught up. Returns the new leader's name."""
        return run_blocking(self.atransfer(to, timeout))

    def snapshot(self, member: str | None = None, timeout: float | None = LONG_TIMEOUT_S) -> OpId:
        """Have a member, by default the leader, take a snapshot. Returns the id of its last operation."""
        return run_blocking(self.asnapshot(member, timeout))

    def check(self, timeout: float | None = LONG_TIMEOUT_S) -> StateCheck:
        """Compare the members' `state_hash()` after the same operation. They apply nothing while they compute it."""
        return run_blocking(self.acheck(timeout))

    def backup(self, path: str | os.PathLike[str], *, member: str | None = None, key: bytes | None = None,
               timeout: float | None = LONG_TIMEOUT_S) -> Backup:
        """Copy the group's state, with all that was acknowledged before this call, for `consensus.restore()`.

        Args:
            path: A new or empty directory on this machine.
            member: The member that takes and sends the snapshot. By default, the leader.
            key: 32 secret bytes with which the backup is encrypted. It is required if the member has a key.
            timeout: Seconds to wait for the snapshot, and for each part of it.
        """
        return run_blocking(self.abackup(path, member=member, key=key, timeout=timeout))

    async def astatus(self, timeout: float | None = _STATUS_S) -> GroupStatus:
        """Like `status()`, for asyncio."""
        return group_status(*await self._views(seconds_of(timeout)))

    async def aadd(self, name: str, address: str, *, learner: bool = False, timeout: float | None = TIMEOUT_S) -> None:
        """Like `add()`, for asyncio."""
        await self._at(None, timeout, "add", name, address, bool(learner))

    async def aremove(self, name: str, timeout: float | None = TIMEOUT_S) -> None:
        """Like `remove()`, for asyncio."""
        await self._at(None, timeout, "remove", name)

    async def atransfer(self, to: str | None = None, timeout: float | None = TIMEOUT_S) -> str:
        """Like `transfer()`, for asyncio."""
        return str((await self._at(None, timeout, "transfer", to))[1])

    async def asnapshot(self, member: str | None = None, timeout: float | None = LONG_TIMEOUT_S) -> OpId:
        """Like `snapshot()`, for asyncio."""
        return OpId(*(await self._at(member, timeout, "snapshot"))[1])

    async def acheck(self, timeout: float | None = LONG_TIMEOUT_S) -> StateCheck:
        """Like `check()`, for asyncio."""
        session, seconds = self._session(), seconds_of(timeout)
        members = (await self.astatus()).members
        errors = {member.name: member.problem or "" for member in members if member.state is None}
        if len(errors) == len(members):
            raise Timeout(f"no member responds: {members[0].name}: {members[0].problem}", maybe_applied=False)
        asked = {member.name: member.address for member in members if member.name not in errors}
        index = await session.mark_check(seconds)
        found = await self._ask_each(asked, seconds, "hash", index)
        errors |= {name: _text_of(error) for name, error in found.items() if isinstance(error, Exception)}
        return StateCheck(index, {name: value for name, value in found.items() if name not in errors}, errors)

    async def abackup(self, path: str | os.PathLike[str], *, member: str | None = None, key: bytes | None = None,
                      timeout: float | None = LONG_TIMEOUT_S) -> Backup:
        """Like `backup()`, for asyncio."""
        return await self._back_up(arguments.directory(path, "path must be the path of a directory"), member,
                                   provider_of(key), seconds_of(timeout))

    async def _back_up(self, path: str, member: str | None, provider: KeyProvider | None,
                       timeout: float | None) -> Backup:
        async def read(offset: int) -> bytes:
            if not (part := await session.command(address, timeout, "read_backup", token, offset)):
                raise BadFrame(f"the member has sent no data at offset {offset} of its snapshot")
            return bytes(part)

        session, new = self._session(), NewDirectory(path, tablet_id_of(self._group))
        try:
            await in_thread(new.create, f"a backup of the group {self._group}", provider)
            address, (token, file_bytes) = await self._at(member, timeout, "begin_backup", provider is not None)
            file = bytearray()
            while len(file) < file_bytes:
                file += await read(len(file))
            snapshot, offset = await in_thread(decode, bytes(file)), 0
            if (manifest := snapshot.manifest) is not None:
                await in_thread(new.directories.prepare, manifest)
                while offset < manifest.size_bytes:
                    part = await read(file_bytes + offset)
                    await in_thread(new.directories.write, manifest, offset, memoryview(part))
                    offset += len(part)
            await self._ask_each({"": address}, _STATUS_S, "end_backup", token)
            return await in_thread(new.finish, snapshot)
        finally:
            await in_thread(new.discard)

    async def _at(self, member: str | None, timeout: float | None, *command: Any) -> tuple[str, Any]:
        """Run a command on a member, or on whichever leads. Returns its address and the result."""
        causes: list[str] = []
        async with _limited(timeout, causes):
            while True:
                status = await self.astatus()
                found = {one.name: one for one in status.members}
                if member is not None and member not in found:
                    raise InvalidArgument(f"there is no member named {member!r:.80}", advice=", ".join(found))
                if (name := member or status.leader) is None:
                    causes[:] = ["the group has no leader", *(f"{one.name}: {one.problem}" for one in status.members)]
                else:
                    causes[:] = [f"{name} has not completed it"]
                    try:
                        return found[name].address, await self._session().command(found[name].address, None, *command)
                    except (NotLeader, RequestDenied) as error:
                        if isinstance(error, RequestDenied) and error.reason not in _PASSING:
                            raise
                        causes[:] = [error.detail]
                await asyncio.sleep(_PAUSE_S)

    async def _views(self, timeout: float | None) -> tuple[dict[str, str], dict[str, Any]]:
        """Return the addresses of the listed members and of those that they name, and the status or error of each."""
        addresses, views = dict(self._peers), dict[str, Any]()
        while unasked := {name: address for name, address in addresses.items() if name not in views}:
            views |= await self._ask_each(unasked, timeout, "status")
            for name, (address, _) in (newest_of(views) or {}).get("members", {}).items():
                addresses.setdefault(name, address)
        errors = list(views.values())
        if all(isinstance(error, AuthenticationRefused | NotFound) for error in errors):
            raise errors[0]     # Waiting does not help with these.
        return addresses, views

    async def _ask_each(self, addresses: Mapping[str, str], timeout: float | None, *command: Any) -> dict[str, Any]:
        session = self._session()
        found = await asyncio.gather(*(session.command(address, timeout, *command) for address in addresses.values()),
                                     return_exceptions=True)
        return dict(zip(addresses, found, strict=True))


@contextlib.asynccontextmanager
async def _limited(timeout: float | None, causes: list[str]) -> AsyncIterator[None]:
    try:
        async with (limit := asyncio.timeout(seconds := seconds_of(timeout))):
            yield
    except TimeoutError:
        if not limit.expired():
            raise
        raise Timeout("; ".join([f"the command did not complete within {seconds:g} s", *causes])) from None


def _text_of(error: Exception) -> str:
    return str(error) if type(error).__module__.startswith("kudu_storage") else f"{type(error).__name__}: {error}"
