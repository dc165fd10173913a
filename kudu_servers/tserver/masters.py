"""The masters that a tablet server sends heartbeats to: first those of its flag, then those that the masters name.

- A leader speaks for its cluster, and without one, each master that responds. A master of another cluster, such as one
  that was started alone by mistake, therefore cannot turn this server away from its own.
- A master is dropped only on a leader's word, and only once all that are named have responded. Until then it may be one
  of them, under the only name that this server can reach.
- Of two addresses that lead to one master, the earlier is kept, unless a master names both. Then one of them has been
  resolved wrongly, and both connections are made again.
- While no master responds, those of --tserver_master_addrs are asked again.
Nothing is stored, so a server that starts needs one running master in its flag. Runs on the event loop.
"""
import asyncio
import contextlib
import logging
from collections.abc import Callable, Sequence

from consensus.transport.addresses import join_address, split_address
from kudu_servers.tserver.heartbeats import Heartbeater
from kudu_storage.common.background.tasks import start_task
from kudu_storage.errors import InvalidArgument

_log = logging.getLogger(__name__)


class Masters:
    """Keeps one Heartbeater for each master. The lists `heartbeaters` and `addresses` are changed in place."""

    def __init__(self, listed: Sequence[tuple[str, int]]) -> None:
        self.listed = [join_address(*address) for address in listed]
        self.addresses = list(listed)
        self.heartbeaters: list[Heartbeater] = []
        self._aliases: dict[str, Heartbeater] = {}      # By a later address of the same master.
        self._closing: set[asyncio.Task[None]] = set()
        self._is_closed = False

    def start(self, new_heartbeater: Callable[[tuple[str, int], Callable[[], None]], Heartbeater],
              on_policy: Callable[[bool], None]) -> None:
        """`on_policy` learns after each heartbeat whether any master has a policy, once one has responded."""
        self._new_heartbeater, self._on_policy = new_heartbeater, on_policy
        self.heartbeaters += [new_heartbeater(address, self._follow) for address in self.addresses]

    def wake(self) -> None:
        for heartbeater in self.heartbeaters:
            heartbeater.wake()

    async def locate(self, tablet_id: str) -> dict[str, str]:
        """Return the addresses of a tablet's voters by UUID, or none if no leader master tells them now."""
        leader = next((one for one in self.heartbeaters if one.leads), None)
        return {} if leader is None else await leader.locate(tablet_id)

    async def close(self) -> None:
        self._is_closed = True
        await asyncio.gather(*self._closing, *(heartbeater.close() for heartbeater in self.heartbeaters))

    def _follow(self) -> None:
        """Add and drop masters according to their latest responses."""
        if self._is_closed:
            return
        self._drop_aliases()
        if policies := [one.has_policy for one in self.heartbeaters if one.has_policy is not None]:
            self._on_policy(any(policies))
        responding = [one for one in self.heartbeaters if one.responds]
        leaders = [one for one in responding if one.leads]
        led = {one.masters.cluster_id for one in leaders}
        named = [address for one in responding if one.leads or one.masters.cluster_id not in led
                 for address in self._named_by(one)]
        for address in named if responding else self.listed:
            if self._find(address) is None:
                self._add(address)
        kept = [self._find(address) for address in named]
        if leaders and all(one.masters.addresses for one in leaders) and all(one and one.uuid for one in kept):
            for one in [one for one in self.heartbeaters
                        if one not in kept and (one.uuid or one.trouble) and one.masters.cluster_id in ("", *led)]:
                _log.info("%s is no longer a master of this cluster; take it out of --tserver_master_addrs if it is "
                          "there", one.address)
                self._drop(one)

    def _named_by(self, master: Heartbeater) -> Sequence[str]:
        """A single master may not know under which name it can be reached, and a joining one knows no list."""
        return master.masters.addresses if len(master.masters.addresses) > 1 else [master.address]

    def _find(self, address: str) -> Heartbeater | None:
        return self._aliases.get(address) or next((one for one in self.heartbeaters if one.address == address), None)

    def _drop_aliases(self) -> None:
        first: dict[bytes, Heartbeater] = {}
        for one in [one for one in self.heartbeaters if one.responds]:
            if (earlier := first.setdefault(one.uuid, one)) is one:
                continue
            if {one.address, earlier.address} <= {*one.masters.addresses}:
                one.needs_new_connection = earlier.needs_new_connection = True
            else:
                self._drop(one)
                self._aliases[one.address] = earlier

    def _add(self, address: str) -> None:
        with contextlib.suppress(InvalidArgument):
            self.addresses.append(master := split_address(address))
            self.heartbeaters.append(self._new_heartbeater(master, self._follow))
            _log.info("sending heartbeats to the master at %s too; this server needs a running master in "
                      "--tserver_master_addrs when it starts", address)

    def _drop(self, heartbeater: Heartbeater) -> None:
        del self.addresses[self.heartbeaters.index(heartbeater)]
        self.heartbeaters.remove(heartbeater)
        self._aliases = {address: one for address, one in self._aliases.items() if one is not heartbeater}
        self._closing.add(task := start_task(heartbeater.close()))
        task.add_done_callback(self._closing.discard)
