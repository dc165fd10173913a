"""Decides from the doctor's evidence whether every Raft group keeps a working majority without some servers. Pure.

- A voter counts only if it has shown that it keeps up with its leader and could succeed it. What could not be checked
  does not count.
- A majority must remain in each configuration that may be in force: the master's, and the committed and the pending one
  of the leader.
- A tablet that has a leader can have rows, even if the master has not listed it as started. It is new, so its running
  voters count without a probe. One that has started after the survey is judged by its voters' servers.
"""
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Set
from functools import partial
from typing import Final, NamedTuple

from kudu_storage.client.admin.advice import listed
from kudu_storage.client.admin.doctor.findings import FAILED_PROBES_MAX, Evidence, tables_named
from kudu_storage.client.admin.health import TabletReport
from kudu_storage.client.admin.remote_replicas import state_of
from kudu_storage.client.admin.single_server import CATALOG
from kudu_storage.common.majority import is_majority
from kudu_storage.common.report_text import counted

_REDUNDANT_VOTERS_MIN: Final = 3


class _Group(NamedTuple):
    """A tablet, or the masters' catalog if `table_name` is None. `weakness` says why a voter does not count."""

    table_name: str | None
    replication_factor: int
    configs: list[frozenset[str]]
    weakness: Callable[[str], str | None]
    why_unchecked: str | None

    def has_voter_in(self, uuids: Set[str]) -> bool:
        return any(voters & uuids for voters in self.configs)


class Majorities:
    """The Raft groups of a cluster at one moment. Each method returns obstacles as sentences, or an empty list."""

    def __init__(self, evidence: Evidence) -> None:
        self._evidence = evidence
        self._broken_links = {frozenset((uuid, peer)) for uuid, health in evidence.health.items()
                              for peer in health.peer_errors}
        self._failed = {(one.tablet.id, one.uuid) for one in evidence.failed_probes}
        self._failure_counts = Counter(one.uuid for one in evidence.failed_probes)
        self._unchecked = {address for _, address in evidence.unchecked}
        self._groups = [self._catalog(), *map(self._group_of, evidence.report.tablets), *self._unlisted_groups()]

    def against_stopping(self, uuids: Set[str], *, allow_unreplicated: bool = False) -> list[str]:
        """Say which groups would have no majority if these servers were stopped together."""
        def cause(group: _Group) -> str | None:
            if group.replication_factor < _REDUNDANT_VOTERS_MIN:
                return None if allow_unreplicated else _lack_of_replicas(group)
            return group.why_unchecked or next(
                filter(None, (self._shortfall(group, voters, uuids) for voters in group.configs)), None)

        return self._sentences(uuids, "would have no working majority", cause)

    def unreplicated(self, uuids: Set[str]) -> list[str]:
        """Say which groups of these servers have too few replicas to do without any one of them."""
        return self._sentences(uuids, "would be unavailable", _lack_of_replicas)

    def against_relying_on(self, uuid: str) -> list[str]:
        """Say in which groups this server does not count as a voter yet."""
        def cause(group: _Group) -> str | None:
            weakness = group.weakness(uuid)
            return f"{self._name(uuid)} {weakness}" if weakness else group.why_unchecked

        weakness = self._server_weakness(uuid)
        return self._sentences({uuid}, "cannot rely on it", cause) or \
            ([f"{self._name(uuid)} {weakness}."] if weakness else [])

    def _sentences(self, uuids: Set[str], effect: str, cause_of: Callable[[_Group], str | None]) -> list[str]:
        if (trouble := self._evidence.report.survey.stopped_by) is not None:
            return [f"The cluster could not be examined: {trouble}."]
        sentences, tablets = [], defaultdict[str, list[str]](list)
        for group in self._groups:
            if group.has_voter_in(uuids) and (cause := cause_of(group)):
                if group.table_name is None:
                    sentences.append(f"The masters' catalog {effect}: {cause}.")
                else:
                    tablets[cause].append(group.table_name)
        return sentences + [
            f"{counted(len(found), 'tablet')} of {tables_named(found)} {effect}: {cause}."
            for cause, found in sorted(tablets.items())]

    def _shortfall(self, group: _Group, voters: frozenset[str], stopped: Set[str]) -> str | None:
        weak = {uuid: why for uuid in voters
                if (why := "is to be stopped" if uuid in stopped else group.weakness(uuid))}
        fit = voters - weak.keys()
        if not is_majority(len(fit), len(voters)):
            return f"of {len(voters)} voters, " + listed(f"{self._name(uuid)} {why}" for uuid, why in weak.items())
        reach = max(sum(frozenset((leader, other)) not in self._broken_links for other in fit) for leader in fit)
        if is_majority(reach, len(voters)):
            return None
        return f"{listed(map(self._name, fit))} cannot all reach each other"

    def _name(self, uuid: str) -> str:
        server = self._evidence.servers.get(uuid)
        return f"the server {uuid}" if server is None else server.address

    # -- groups and their voters ---------------------------------------------------------------------------------------
    def _catalog(self) -> _Group:
        leader = self._evidence.leader_master
        masters = frozenset(master.uuid for master in self._evidence.report.survey.masters)
        if leader is None:
            return _Group(None, _REDUNDANT_VOTERS_MIN, [masters], self._master_weakness, "no leader responds")
        configs = list(self._configs_on(leader.uuid, CATALOG))
        # A master that does not respond has not told its UUID, so it is found only among the given ones.
        silent = [masters] if any(self._evidence.servers[uuid].trouble for uuid in masters) else []
        return _Group(None, len(configs[0]), silent + configs, self._master_weakness,
                      "the leader could not be checked" if leader.address in self._unchecked else None)

    def _group_of(self, tablet: TabletReport) -> _Group:
        configs, why_unchecked = [tablet.master_members.voters], None
        if (leader := tablet.confirmed_leader) is None:
            why_unchecked = "no leader with a majority responds"
        else:
            configs += self._configs_on(leader, tablet.id)
            if tablet.table_name in self._evidence.unprobed_tables:
                why_unchecked = "this user may not write and scan, so the replicas could not be checked"
        return _Group(tablet.table_name, self._evidence.tables[tablet.table_id].num_replicas, configs,
                      partial(self._replica_weakness, tablet), why_unchecked)

    def _unlisted_groups(self) -> Iterator[_Group]:
        """Yield the new tablets that the master has not listed as started, which may have rows already."""
        def weakness(tablet_id: str, uuid: str) -> str | None:
            if why := self._server_weakness(uuid):
                return why
            status = self._evidence.servers[uuid].replicas.get(tablet_id)
            return None if status is not None and state_of(status) == "RUNNING" else "has no running replica"

        late = {one.tablet.id: one for one in self._evidence.late_tablets}
        for uuid, server in self._evidence.servers.items():
            for tablet_id in self._evidence.unlisted_tablets.intersection(server.replicas, server.consensus):
                if server.consensus[tablet_id].leader_uuid == uuid:
                    late.pop(tablet_id, None)
                    configs = list(self._configs_on(uuid, tablet_id))
                    # An even number of voters means that one is being replaced.
                    yield _Group(server.replicas[tablet_id].table_name, len(configs[0]) | 1, configs,
                                 partial(weakness, tablet_id), None)
        for table_name, num_replicas, tablet in late.values():
            voters = frozenset(replica.uuid for replica in tablet.replicas if replica.is_voter)
            yield _Group(table_name, num_replicas, [voters], self._server_weakness, None)

    def _configs_on(self, uuid: str, tablet_id: str) -> Iterator[frozenset[str]]:
        state = self._evidence.servers[uuid].consensus[tablet_id]
        for config in (state.committed_config, state.pending_config):
            if config.peers:
                yield frozenset(peer.permanent_uuid.decode() for peer in config.peers
                                if peer.member_type != peer.NON_VOTER)

    def _server_weakness(self, uuid: str) -> str | None:
        server, health = self._evidence.servers.get(uuid), self._evidence.health.get(uuid)
        if server is None:
            return "is down or not listed"
        if server.trouble is not None:
            return "does not respond"
        if server.is_quiescing:
            return "is quiescing"
        if health is not None and health.space_shortage:
            return "is out of disk space"
        return "could not be checked" if server.address in self._unchecked else None

    def _master_weakness(self, uuid: str) -> str | None:
        lags = uuid in self._evidence.lagging_masters or uuid not in self._evidence.report.master_members
        return self._server_weakness(uuid) or ("has not caught up" if lags else None)

    def _replica_weakness(self, tablet: TabletReport, uuid: str) -> str | None:
        if weakness := self._server_weakness(uuid):
            return weakness
        if not any(one.uuid == uuid and one.is_voter and one.is_running for one in tablet.replicas):
            return "has no running replica"
        # After a few failures, a server's other replicas are not probed.
        fails = (tablet.id, uuid) in self._failed or self._failure_counts[uuid] >= FAILED_PROBES_MAX
        return "has not caught up or rejects requests" if fails else None


def _lack_of_replicas(group: _Group) -> str | None:
    return f"the replication factor is {group.replication_factor}, which --allow_unreplicated accepts" \
        if group.replication_factor < _REDUNDANT_VOTERS_MIN else None
