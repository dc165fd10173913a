"""The doctor's findings about replicas that run but are of no use: they fail a probe, are cut off, or share a
machine or a location. Pure."""
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.client.admin.doctor.findings import FAILED_PROBES_MAX, Evidence, FailedProbe, Finding, Probe
from kudu_storage.client.admin.health import TabletReport
from kudu_storage.client.admin.locations import can_spread, crowded_location

_Link = frozenset[str]      # the UUIDs of two servers
_NO_RESTARTS: Final = "Stop no other server meanwhile, because the rest may be no majority."
_REPAIR_NETWORK: Final = Step(f"Repair the network, name resolution or firewall between them. {_NO_RESTARTS}")
_CATCH_UP: Final = Step("If it has just started or is under load, it catches up by itself. Otherwise check its disks, "
                        f"and the network from its leader, whose log has the errors. {_NO_RESTARTS}")
_PROBES: Final = {
    Probe.WRITE: ("rejects writes", Step("Remove the cause that it names. Its log and its first page have more.")),
    Probe.SCAN: ("does not serve scans of tablets that it leads", Step(
        "Remove the cause that it names. A leader that waits for a snapshot cannot commit its writes, so check its "
        "disks and its followers.")),
    Probe.FOLLOW: ("has replicas that have not caught up with their leaders, or cannot be read", _CATCH_UP),
    Probe.CHANGED: ("has replicas that keep changing their role or state", Step(
        "Run this command again. If it lasts, that server's log says why its replicas hold elections or stop."))}


def redundancy_findings(evidence: Evidence, check_locations: bool) -> Iterator[Finding]:
    broken = {frozenset((uuid, peer)): error for uuid, health in sorted(evidence.health.items())
              for peer, error in sorted(health.peer_errors.items()) if peer in evidence.servers}
    yield from _cut_off(evidence, broken)
    yield from _masters(evidence, broken)
    yield from _failed_probes(evidence, broken)
    yield from _shared_machines(evidence)
    yield from _unnamed_machines(evidence)
    yield from (finding._replace(is_warning=not check_locations) for finding in _locations(evidence))


def _cut_off(evidence: Evidence, broken: Mapping[_Link, str]) -> Iterator[Finding]:
    """Each finding is about the server with the most broken links that are left."""
    left = dict(broken)
    while left:
        [(uuid, _)] = Counter(uuid for link in left for uuid in sorted(link)).most_common(1)
        errors = {link: left.pop(link) for link in list(left) if uuid in link}
        others = {other for link in errors for other in link} - {uuid}
        yield Finding(f"{evidence.named(uuid)} is cut off from "
                      f"{listed(evidence.servers[other].address for other in others)}: "
                      f"{next(iter(errors.values())).rstrip('.')}.", [_REPAIR_NETWORK],
                      [tablet for tablet in evidence.voted_on(uuid) if others & tablet.master_members.voters])


def _masters(evidence: Evidence, broken: Mapping[_Link, str]) -> Iterator[Finding]:
    leader = evidence.leader_master
    for uuid in evidence.lagging_masters:
        if leader is not None and frozenset((uuid, leader.uuid)) not in broken:
            name = evidence.named(uuid) if uuid in evidence.servers else f"The master with the UUID {uuid}"
            yield Finding(f"{name} has not caught up with the leader master at {leader.address}, or is cut off from "
                          "it.", [_CATCH_UP])
    for master, uuids in sorted(evidence.unheard.items()):
        if uuids:
            leads = leader is None or master == leader.uuid
            effect = "so it does not learn of their new leaders and failed replicas" if leads else \
                "and will lack them when it becomes the leader"
            yield Finding(f"{evidence.named(master)} gets no heartbeats from "
                          f"{listed(evidence.servers[uuid].address for uuid in uuids)}, {effect}.", [
                Step("Check that those tablet servers have it in --tserver_master_addrs, and can reach it. Their logs "
                     "say why heartbeats fail.")], is_warning=not leads)


def _failed_probes(evidence: Evidence, broken: Mapping[_Link, str]) -> Iterator[Finding]:
    """Those that another finding explains are left out."""
    full = {uuid for uuid, health in evidence.health.items() if health.space_shortage}
    stalled = {one.tablet.id for one in evidence.failed_probes if one.kind is Probe.SCAN}

    def is_explained(one: FailedProbe) -> bool:
        if one.kind is Probe.FOLLOW:
            return one.uuid in full or one.tablet.id in stalled or frozenset((one.uuid, one.leader)) in broken
        if one.kind is Probe.SCAN:
            return any(frozenset((one.uuid, voter)) in broken for voter in one.tablet.master_members.voters)
        return one.kind is Probe.WRITE and one.uuid in full

    groups: dict[tuple[str, Probe], list[FailedProbe]] = defaultdict(list)
    for one in evidence.failed_probes:
        if not is_explained(one):
            groups[one.uuid, one.kind].append(one)
    for (uuid, kind), failed in sorted(groups.items()):
        yield _failed_probe(evidence, uuid, kind, failed)


def _failed_probe(evidence: Evidence, uuid: str, kind: Probe, failed: Sequence[FailedProbe]) -> Finding:
    what, step = _PROBES[kind]
    more = " Further replicas were not tried." if len(failed) >= FAILED_PROBES_MAX and kind is not Probe.CHANGED else ""
    return Finding(f"{evidence.named(uuid)} {what}: {failed[0].error}.{more}", [step],
                   [one.tablet for one in failed])


def _usable(evidence: Evidence) -> list[str]:
    survey = evidence.report.survey
    return [uuid for uuid, one in survey.tablet_servers.items() if one.trouble is None and uuid not in survey.states]


def _settled(evidence: Evidence) -> list[TabletReport]:
    """Any other number of voters than the replication factor is a move or a re-replication in progress."""
    return [tablet for tablet in evidence.report.tablets
            if len(tablet.master_members.voters) == evidence.tables[tablet.table_id].num_replicas]


def _shared_machines(evidence: Evidence) -> Iterator[Finding]:
    machines, usable = evidence.report.survey.machines(), _usable(evidence)
    crowded: dict[tuple[str, bool], list[TabletReport]] = defaultdict(list)
    for tablet in _settled(evidence):
        voters = tablet.master_members.voters
        for name in {machines.names[uuid] for uuid in voters if machines.neighbor(uuid, voters)}:
            crowded[name, machines.count([*usable, *voters]) >= len(voters)].append(tablet)
    for (name, is_avoidable), tablets in sorted(crowded.items()):
        step = Step("Our masters move such replicas by themselves. Kudu's masters, and ours before version 0.4.0, do "
                    "not know machines. With those, run:", [Command("cluster rebalance", [evidence.masters])]) \
            if is_avoidable else Step("Too few machines have a tablet server that is running and not in maintenance "
                                      "mode. Add one for each replica that lacks a machine of its own, or lower the "
                                      "replication factor.")
        yield Finding(f"Tablets have more than one voter on the machine {name}, and would lose them together.", [step],
                      tablets)


def _unnamed_machines(evidence: Evidence) -> Iterator[Finding]:
    """A server that ran on its machine before the others came is easily left without the flag."""
    servers = [(one.address.rpartition(":")[0], one) for one in evidence.report.survey.tablet_servers.values()]
    names = {host: server.machine for host, server in servers if server.machine}
    for host, server in servers:
        if host in names and not server.machine and server.trouble is None:
            yield Finding(f"{evidence.named(server.uuid)} has no --machine_name, although other tablet servers on its "
                          "host do. It can get replicas of the same tablets as they.",
                          [Step(f"Restart it with --machine_name={names[host]}.")], is_warning=True)


def _locations(evidence: Evidence) -> Iterator[Finding]:
    survey = evidence.report.survey
    locations = {uuid: server.location for uuid, server in survey.tablet_servers.items()}
    usable = [locations[uuid] for uuid in survey.machines().one_of_each(_usable(evidence))]
    crowded: dict[tuple[str, bool], list[TabletReport]] = defaultdict(list)
    for tablet in _settled(evidence):
        voters = tablet.master_members.voters
        if (location := crowded_location(voters, locations)) is not None:
            crowded[location, can_spread(len(voters), usable)].append(tablet)
    for (location, is_avoidable), tablets in sorted(crowded.items()):
        step = Step("Spread their replicas over the locations:", [Command("cluster rebalance", [evidence.masters])]) \
            if is_avoidable else Step("The other locations have too few tablet servers for a better placement. Add "
                                      "some, in at least three locations, and run `kudu-storage cluster rebalance`. "
                                      "If you accept the risk, give this command --nocheck_locations.")
        yield Finding(f"Tablets would lose their majority with the location {location or '<none>'}, which has too many "
                      "of their voters.", [step], tablets)
