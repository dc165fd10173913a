"""The commands that repair a cluster work on whatever the faults have left. Each is tried in a part of the seeds."""
import random

from kudu_servers.tablet_manager.files import MASTERS_TABLET
from sim.cluster.admin import command, healing_time_s
from sim.cluster.checks.data import tables_are_as_in_the_model
from sim.cluster.checks.doctor import doctor_finds_a_healed_cluster_healthy
from sim.cluster.checks.healing import cluster_heals, has_forgotten_replicas, healed_census
from sim.cluster.cluster import Server
from sim.cluster.registry import check
from sim.cluster.run import Run, Violation
from sim.cluster.world import note

_SHARE = 0.12


def _draw(run: Run, name: str) -> random.Random | None:
    rng = random.Random(f"{name} {run.plan.seed}")
    return rng if rng.random() < _SHARE else None


def _insist(run: Run, *arguments: str) -> None:
    run.eventually(f"{' '.join(arguments[:2])} fails", lambda: command(run, *arguments), healing_time_s(run))


def _run_offline(run: Run, server: Server, *arguments: str) -> None:
    note(f"on {server}: kudu-storage {' '.join(arguments)}")
    if run.cluster.command(*arguments, *server.directory_flags(), host=server.host).status:
        raise Violation(f"{' '.join(arguments[:2])} fails\n{server}")


@check(order=48)
def lost_majority_can_be_repaired(run: Run) -> None:
    """The survivor had caught up, so no row is lost."""
    if not (rng := _draw(run, "majority")):
        return
    for master in run.cluster.masters:      # the members must stay those that were seen
        _insist(run, "master", "set_flag", master.address, "auto_rebalancing_enabled", "false")
    census = healed_census(run)
    if not (tablet_ids := [tablet_id for tablet_id, tablet in sorted(census.tablets.items())
                           if tablet_id != MASTERS_TABLET and len(tablet.members) > 1]):
        return
    tablet = census.tablets[tablet_id := rng.choice(tablet_ids)]
    lost = [census.servers[uuid] for uuid in tablet.members if uuid != tablet.leader]
    for server in lost:
        server.stop()
        _run_offline(run, server, "local_replica", "delete", tablet_id)
    repair = ("remote_replica", "unsafe_change_config", census.servers[tablet.leader].address, tablet_id, tablet.leader)
    _, advice = run.cluster.command("cluster", "doctor", ",".join(run.cluster.master_addresses))
    if " ".join(repair) not in advice:
        raise Violation(f"cluster doctor does not advise the repair of a lost majority\n{advice}")
    _insist(run, *repair)
    for server in lost:
        server.start()
    cluster_heals(run)
    doctor_finds_a_healed_cluster_healthy(run)
    tables_are_as_in_the_model(run)
    run.counts["lost majorities repaired"] += 1


@check(order=700)
def tablet_can_be_replaced(run: Run) -> None:
    """It comes after the checks of data, since it loses the tablet's rows."""
    if not (rng := _draw(run, "replace")) or not (before := healed_census(run).tablets.keys() - {MASTERS_TABLET}):
        return
    _insist(run, "tablet", "unsafe_replace_tablet", "MASTERS", tablet_id := rng.choice(sorted(before)))
    cluster_heals(run)
    if tablet_id in (after := healed_census(run).tablets.keys() - {MASTERS_TABLET}) or len(after - before) != 1:
        raise Violation(f"a tablet is not replaced by one other\n{tablet_id}: {before} became {after}")
    run.counts["tablets replaced"] += 1


@check(order=800)
def lost_catalog_can_be_rebuilt(run: Run) -> None:
    """It comes last, since tables get new ids and lose their settings, and only one master is left.

    The dropped tables of forgotten replicas would return.
    """
    if not _draw(run, "rebuild") or has_forgotten_replicas(census := healed_census(run)):
        return
    cluster, master = run.cluster, run.cluster.masters[0]
    note("all masters lose their disks")
    for server in cluster.masters:
        server.stop()
    del cluster.masters[1:]
    for disk in master.host.disks:
        disk.replace()
    _run_offline(run, master, "master", "unsafe_rebuild", *(server.address for server in cluster.tservers))
    master.start()
    for server in cluster.tservers:
        server.stop()
        server.start()
    cluster_heals(run)
    if changed := healed_census(run).tablets.keys() ^ census.tablets.keys():
        raise Violation(f"a rebuilt catalog loses or gains tablets\n{sorted(changed)}")
    run.counts["catalogs rebuilt"] += 1
