"""Operators who move replicas and leaders, configure tables, and look at the cluster."""
import random

from kudu_servers.tablet_manager.files import MASTERS_TABLET
from kudu_storage.client.admin.single_server import CONSENSUS
from sim.cluster.admin import call_server, command, error_of, holding_redundancy, insist
from sim.cluster.probes import get_page
from sim.cluster.registry import fault
from sim.cluster.replication import CatalogTablet, Census
from sim.cluster.run import Run, Violation
from sim.cluster.world import note

_CHANGE = ("tablet", "change_config")
_PAGES = {"master": ("history", "tables", "table", "tablet-servers", "masters", "dump-entities"),
          "tserver": ("tablets", "tablet", "tablet-consensus-status", "log-anchors", "scans")}


def pick_tablet(run: Run, rng: random.Random) -> tuple[str, CatalogTablet, list[str]] | None:
    """Wait for a tablet that has a leader. Also returns the tablet servers that have no replica of it."""
    while True:
        census = Census(run.cluster)
        tablets = [(tablet_id, tablet) for tablet_id, tablet in sorted(census.tablets.items())
                   if tablet_id != MASTERS_TABLET and tablet.leader]
        if tablets:
            tablet_id, tablet = rng.choice(tablets)
            return tablet_id, tablet, [uuid for uuid, server in census.servers.items()
                                       if server.kind == "tserver" and uuid not in tablet.members]
        if not run.wait(10 * run.plan.settings.heartbeat_s):
            return None


def may_lose_voter(run: Run, tablet_id: str) -> bool:
    """As in Kudu, a tablet needs a repair by hand if its majority needs a member without files or behind log GC."""
    return not run.plan.settings.loses_data and not Census(run.cluster).problem_of(tablet_id)


@fault()
def move_replicas(run: Run, rng: random.Random) -> None:
    """The operator may lose patience, and then leaves the move to the cluster."""
    for _ in range(rng.randint(1, 3)):
        if run.is_calm or not (picked := pick_tablet(run, rng)):
            return
        tablet_id, tablet, others = picked
        if others:
            command(run, *_CHANGE, "move_replica", "MASTERS", tablet_id, rng.choice(tablet.members), rng.choice(others),
                    f"--move_copy_timeout_sec={rng.choice((1, 20))}")


@fault(0.5)
def add_replica(run: Run, rng: random.Random) -> None:
    """The master evicts a replica again, because the tablet then has too many."""
    with holding_redundancy(run) as is_held:
        if (picked := pick_tablet(run, rng)) and picked[2]:
            # A voter without data must not be needed for a majority just when its server is retired or emptied.
            may_vote = is_held and not run.plan.settings.loses_data
            command(run, *_CHANGE, "add_replica", "MASTERS", picked[0], rng.choice(picked[2]),
                    "VOTER" if may_vote and rng.random() < 0.5 else "NON_VOTER")


@fault(0.5)
def remove_replica(run: Run, rng: random.Random) -> None:
    """The master replaces it. Until then the tablet cannot afford to lose a disk."""
    if (picked := pick_tablet(run, rng)) and may_lose_voter(run, picked[0]):
        tablet_id, tablet, _ = picked
        command(run, *_CHANGE, "remove_replica", "MASTERS", tablet_id, rng.choice(tablet.members))


@fault(0.5)
def demote_replica(run: Run, rng: random.Random) -> None:
    """The operator promotes it again, unless the master has replaced it meanwhile."""
    if not (picked := pick_tablet(run, rng)) or not may_lose_voter(run, picked[0]):
        return
    tablet_id, tablet, _ = picked
    uuid = rng.choice(tablet.members)
    change_type = (*_CHANGE, "change_replica_type", "MASTERS", tablet_id, uuid)

    def promote() -> str | None:
        census = Census(run.cluster)
        if census.tablets and tablet_id not in census.tablets:
            return None
        leader = census.leader_of(tablet_id)
        if leader is None or leader.pending_config is not None:
            return "the tablet has no leader, or a pending configuration"
        if leader.committed_config.peer(uuid) is None or uuid in leader.committed_config.voters:
            return None
        command(run, *change_type, "VOTER")
        return "it is no voter"

    command(run, *change_type, "NON_VOTER")
    run.wait(rng.uniform(0, 20) * run.plan.settings.heartbeat_s)
    insist(run, "promote a replica", promote)


@fault()
def step_down_tablet_leaders(run: Run, rng: random.Random) -> None:
    for _ in range(rng.randint(1, 4)):
        if not (picked := pick_tablet(run, rng)):
            return
        tablet_id, tablet, _ = picked
        how = rng.choice(((), ("--abrupt",), (f"--new_leader_uuid={rng.choice(tablet.members)}",)))
        command(run, "tablet", "leader_step_down", "MASTERS", tablet_id, *how)
        if not run.wait(rng.uniform(0, 5) * run.plan.settings.heartbeat_s):
            return


@fault(1.5)
def contend_for_leadership(run: Run, rng: random.Random) -> None:
    """Any replicas are asked in quick succession to run elections, to step down, or to hand over to any server."""
    if not (picked := pick_tablet(run, rng)):
        return
    (tablet_id, tablet, others), servers = picked, Census(run.cluster).servers
    for uuid in rng.choices([tablet.leader, *tablet.members], k=rng.randint(3, 10)):
        successor = rng.choice([*tablet.members, *others, "0" * 32]).encode()
        method, how = rng.choice((("RunLeaderElection", {}), ("LeaderStepDown", {"mode": "ABRUPT"}),
                                  ("LeaderStepDown", {"mode": "GRACEFUL", "new_leader_uuid": successor})))
        if uuid in servers and run.wait(rng.choice((0, 0, rng.random())) * run.plan.settings.heartbeat_s):
            note(f"{method} on {servers[uuid]}: {how}")
            error_of(call_server, servers[uuid], CONSENSUS, method, dest_uuid=uuid.encode(),
                     tablet_id=tablet_id.encode(), **how)


@fault()
def step_down_leader_master(run: Run, rng: random.Random) -> None:
    for _ in range(rng.randint(1, 3)):
        census = Census(run.cluster)
        if catalog := census.tablets.get(MASTERS_TABLET):
            how = rng.choice(({"mode": "GRACEFUL"}, {"mode": "ABRUPT"},
                              {"mode": "GRACEFUL", "new_leader_uuid": rng.choice(catalog.members).encode()}))
            note(f"ask {census.servers[catalog.leader]} to step down: {how}")
            error_of(call_server, census.servers[catalog.leader], CONSENSUS, "LeaderStepDown",
                     dest_uuid=catalog.leader.encode(), tablet_id=MASTERS_TABLET.encode(), **how)
        if not run.wait(rng.uniform(0, 10) * run.plan.settings.heartbeat_s):
            return


@fault()
def change_replication_factor(run: Run, rng: random.Random) -> None:
    """The cluster never has fewer tablet servers than it began with."""
    settings = run.plan.settings
    for _ in range(rng.randint(1, 2)):
        if not (picked := pick_tablet(run, rng)):
            return
        tablet = picked[1]
        factors = [factor for factor in range(3 if settings.loses_data else 1, settings.tserver_count + 1, 2)
                   if factor != tablet.replication_factor]
        if factors:
            command(run, "table", "set_replication_factor", "MASTERS", tablet.table_name, str(rng.choice(factors)))
        if not run.wait(rng.uniform(0, 20) * settings.heartbeat_s):
            return


@fault(0.5)
def configure_table(run: Run, rng: random.Random) -> None:
    """Each changes the version of the table's schema. Some values are mistakes."""
    for _ in range(rng.randint(1, 4)):
        if not (picked := pick_tablet(run, rng)):
            return
        name, values = rng.choice((("maintenance_priority", ("3", "", "high")), ("disable_compaction", ("true", "")),
                                   ("unknown", ("1",))))
        command(run, "table", "set_extra_config", "MASTERS", picked[1].table_name, f"kudu.table.{name}",
                rng.choice(values))
        if not run.wait(rng.uniform(0, 5) * run.plan.settings.heartbeat_s):
            return


@fault()
def inspect_cluster(run: Run, rng: random.Random) -> None:
    """Commands that change nothing. They may fail, but must not crash, whatever state they find."""
    if not (picked := pick_tablet(run, rng)):
        return
    tablet_id, name, server = picked[0], picked[1].table_name, rng.choice(run.cluster.tservers)
    commands = [
        ("master", "list", "MASTERS"), ("tserver", "list", "MASTERS"), ("tserver", "status", server.address),
        ("table", "list", "MASTERS", "--list_tablets"), ("table", "list_in_flight", "MASTERS"),
        ("table", "describe", "MASTERS", name), ("table", "statistics", "MASTERS", name),
        ("table", "scan", "MASTERS", name, "--columns=key"), ("tablet", "info", "MASTERS", f"{tablet_id},{'0' * 32}"),
        ("remote_replica", "list", server.address), ("remote_replica", "check", server.address),
        ("remote_replica", "dump", server.address, tablet_id), *[("cluster", "doctor", "MASTERS")] * 2,
        ("tserver", "dump_memtrackers", server.address), ("tserver", "timestamp", server.address),
        ("cluster", "rebalance", "MASTERS", "--report_only", "--output_replica_distribution_details"),
        ("tserver", "decommission", "MASTERS", server.address, "--dry_run")]
    for arguments in rng.sample(commands, len(commands)):
        command(run, *arguments)
        if not run.wait(rng.random() * run.plan.settings.heartbeat_s):
            return


@fault()
def view_pages(run: Run, rng: random.Random) -> None:
    """No page may raise an exception, whatever state it finds."""
    for _ in range(rng.randint(2, 6)):
        if not (picked := pick_tablet(run, rng)):
            return
        for server in (rng.choice(run.cluster.masters), rng.choice(run.cluster.tservers)):
            for path in ("", *rng.sample(_PAGES[server.kind], 4)):
                page = get_page(server, path, f"id={picked[1].table_id if path == 'table' else picked[0]}")
                run.counts["pages viewed"] += page is not None
        if not run.wait(rng.uniform(0, 20) * run.plan.settings.heartbeat_s):
            return


@fault(0.5)
def compare_checksums(run: Run, rng: random.Random) -> None:
    """Servers may be down, but the replicas that respond have the same rows at a snapshot."""
    if pick_tablet(run, rng):
        note("ksck --checksum_scan")
        _, output = run.cluster.command("cluster", "ksck", ",".join(run.cluster.master_addresses), "--checksum_scan",
                                        "--timeout_ms=10000", "--checksum_timeout_sec=30")
        if "had checksum mismatches" in output:
            raise Violation(f"ksck finds replicas with different checksums\n{output}")
