"""Once the faults have ended, the cluster heals with no operator's help."""
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from sim.cluster.admin import command, flag_of, healing_time_s
from sim.cluster.cluster import Server
from sim.cluster.probes import get_page, probe
from sim.cluster.registry import check
from sim.cluster.replication import Census, registered_tservers
from sim.cluster.run import Run, Violation
from sim.cluster.world import now

# Skipped time brings the CA's end near, and the simulation has privileges without Kerberos. ksck looks at neither.
_TRUE_WARNING = re.compile("the cluster's CA|Clients can claim any user name")
_COPIED_BYTES_MAX = 16 << 20        # Throttled tablet copies that are still downloading get the time for this much.


@check(order=5)
def cluster_heals(run: Run) -> None:
    """All servers run and register, all tablets are fully replicated, and no other replica fails or keeps data."""
    def problems() -> list[str]:
        nonlocal kind
        census = Census(run.cluster)
        if len(census.states) < len(run.cluster.servers):
            kind, found = "a server stays down", list(census.problems())[:1]
        elif found := list(census.problems()):
            kind = "the cluster does not become fully replicated"
        elif found := census.unregistered():
            kind = "a tablet server does not register with the leader master"
        else:
            kind, found = "a replica that is no member has failed or keeps its data", list(_leftovers(run, census))
        return found

    kind, rate = "", flag_of(run, "tserver", "tablet_copy_throttler_bytes_per_sec")
    try:
        try:
            run.eventually("", problems, healing_time_s(run))
        except Violation as violation:
            if not (rate and re.search(r"Tablet Copy: \d+ of", str(violation))):
                raise
            run.eventually("", problems, _COPIED_BYTES_MAX / rate)
    except Violation as violation:
        raise Violation(f"{kind}{violation}") from None


@check(order=7)
def cluster_heals_after_the_epilogues(run: Run) -> None:
    if run.epilogues:
        cluster_heals(run)


def healed_census(run: Run) -> Census:
    """An election may still follow the first moment at which the cluster looks healed."""
    while any((census := Census(run.cluster)).problems()):
        cluster_heals(run)
    return census


def has_forgotten_replicas(census: Census) -> bool:
    """Whether a healed cluster has replicas of dropped tablets that the masters have no record of any more."""
    return any(replica.has_data and tablet_id not in census.tablets
               for state in census.states.values() for tablet_id, replica in state.replicas.items())


def _leftovers(run: Run, census: Census) -> Iterator[str]:
    # A master never deletes a replica of a tablet that it has forgotten.
    error_s = run.world.clock_error_s_max
    if error_s and not any(name.startswith("master") for name in run.world.hosts_with_clock_errors):
        error_s = 0
    may_forget = flag_of(run, "master", "enable_metadata_cleanup_for_deleted_tables_and_tablets") and \
        now() + error_s > flag_of(run, "master", "metadata_for_deleted_table_and_tablet_reserved_secs")
    for server, state in census.states.items():
        for tablet_id, replica in state.replicas.items():
            tablet = census.tablets.get(tablet_id)
            is_excused = state.uuid in tablet.members if tablet else may_forget
            if not is_excused and (replica.has_data or replica.state != "STOPPED"):
                yield f"{'evicted' if tablet else 'deleted'} {tablet_id} on {server} is {replica.state}: {replica.text}"


@check(order=8)
def every_data_directory_is_used(run: Run) -> None:
    """A new one that was too full to be formatted has failed until a restart."""
    unformatted = re.findall(r"cannot add the data directory (.*?): .*No space left", run.timeline())
    for server in run.cluster.servers:
        if any(str(path.parent) in unformatted for path in _unused_directories(server)):
            server.stop()
            server.start()
            cluster_heals(run)
        has_fixed_directories = run.plan.settings.flags.get("block_manager") == "file"      # It formats no new disk.
        if unused := {path for path in _unused_directories(server) if path.exists() or not has_fixed_directories}:
            raise Violation(f"a working data directory gets no new blocks\n{sorted(map(str, unused))}")


def _unused_directories(server: Server) -> set[Path]:
    return {disk.path / "kudu" / "data" for disk in server.data_disks} - set(probe(server, _usable_directories))


def _usable_directories(server: Any) -> list[Any]:
    tenant = server._base.tenant
    group = tenant.blocks.create_group(0)
    return [directory.path for directory in tenant.directories if directory.uuid in group]


@check(order=10)
def ksck_reports_no_problem(run: Run) -> None:
    def problem() -> object:
        _unregister_former_tservers(run)
        status, output = run.cluster.command("cluster", "ksck", ",".join(run.cluster.master_addresses))
        return output if status else None

    run.eventually("ksck reports a problem in a fully replicated cluster", problem, healing_time_s(run))


@check(order=11)
def first_pages_show_no_trouble(run: Run) -> None:
    def trouble() -> list[object]:
        pages = [get_page(master, "") for master in run.cluster.masters]
        found = [page and [row for row in page["trouble"] if not _TRUE_WARNING.search(row["error"])] for page in pages]
        return [rows for rows in found if rows != []]

    run.eventually("a master's first page shows trouble that ksck does not find", trouble, healing_time_s(run))


def _unregister_former_tservers(run: Run) -> None:
    """As in Kudu, ksck reports a server that was emptied or retired until an operator has unregistered it."""
    for uuid in sorted(registered_tservers(run.cluster) - Census(run.cluster).servers.keys()):
        command(run, "tserver", "unregister", "MASTERS", uuid, "--force_unregister_live_tserver")
