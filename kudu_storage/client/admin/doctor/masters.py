"""The doctor's findings about the masters. Pure."""
from collections.abc import Iterator, Sequence
from typing import Final

from kudu_storage.client.admin.advice import Command, Step, listed
from kudu_storage.client.admin.doctor.findings import REPAIR_LOGS, Evidence, Finding
from kudu_storage.client.admin.health import SurveyedServer
from kudu_storage.client.admin.single_server import CATALOG
from kudu_storage.client.cluster.addresses import Address

_REBUILD: Final = Step(
    "If all their directories are lost for good, run `kudu-storage master unsafe_rebuild --fs_wal_dir=DIR TSERVER...` "
    "with all tablet servers. Tables then lose their owners, comments and settings.")


def master_findings(evidence: Evidence) -> Iterator[Finding]:
    survey = evidence.report.survey
    down = [master for master in survey.masters if master.trouble is not None]
    up = [master for master in survey.masters if master.trouble is None]
    voters = _voters(up)
    unnamed = [address for uuid, address in voters.items() if uuid not in {master.uuid for master in up}]
    survivors = [master for master in up if master.uuid in voters and master.uuid not in evidence.master_troubles]
    if survey.stopped_by is None:
        yield from (_down(evidence, master, len(unnamed)) for master in down)
        if not down and evidence.report.masters_disagree:
            yield _disagreement(evidence, up, voters)
        elif not down and unnamed:
            yield _not_all_named(evidence, voters)._replace(is_warning=True)
    elif not up:
        yield Finding(f"No master responds at {evidence.masters}: {down[0].trouble}.", [
            Step("Check the addresses, and start the masters again with their directories. That loses nothing."),
            REPAIR_LOGS, _REBUILD])
    elif len(set(unnamed) - {master.address for master in up}) > len(down):
        yield _not_all_named(evidence, voters)
    elif 2 * len(survivors) <= len(voters) > 0:
        yield _lost_majority(evidence, down, [master for master in up if master not in survivors], survivors)
    elif not voters:
        yield _no_catalog(evidence, down, up)
    else:
        yield Finding(f"The masters cannot list the cluster's servers and tables: {survey.stopped_by}.", [
            Step("This heals by itself within seconds if the masters are starting or electing a leader. Otherwise "
                 "check the masters' logs, and that they can reach each other.")])


def _troubles(evidence: Evidence, masters: Sequence[SurveyedServer]) -> str:
    """Return a sentence for each of these masters that has said why its catalog is not running."""
    return "".join(f" The master at {master.address} reports: {evidence.master_troubles[master.uuid]}."
                   for master in masters if master.uuid in evidence.master_troubles)


def _voters(masters: Sequence[SurveyedServer]) -> dict[str, str]:
    """Return the addresses of the voters by UUID, from the newest Raft configuration that any master has."""
    states = [(state, master) for master in masters for state in master.consensus.values()]
    if not states:
        return {}
    state, master = max(states, key=lambda pair: (pair[0].current_term, pair[0].committed_config.opid_index))
    return {peer.permanent_uuid.decode(): str(Address(peer.last_known_addr.host, peer.last_known_addr.port))
            if peer.HasField("last_known_addr") else master.address
            for peer in state.committed_config.peers if peer.member_type == peer.VOTER}


def _not_all_named(evidence: Evidence, voters: dict[str, str]) -> Finding:
    return Finding(f"The cluster has {len(voters)} masters, but only {evidence.masters} were given.",
                   [Step("Name all of them:", [Command("cluster doctor", [",".join(voters.values())])])])


def _down(evidence: Evidence, master: SurveyedServer, absent_voter_count: int) -> Finding:
    others = ",".join(other.address for other in evidence.report.survey.masters if other is not master)
    cause = f"The master at {master.address} does not respond: {master.trouble}."
    if not absent_voter_count:
        return Finding(cause, [Step("It is not a voter in the masters' Raft configuration, so leave it out:",
                                    [Command("cluster doctor", [others])])])
    return Finding(cause, [
        Step("Start it again with its directories. That loses nothing, and the other masters serve meanwhile."),
        Step("If its directories are lost, start it at that address with empty ones. It then gets the catalog from "
             "the other masters."),
        Step("If no master will run there again, remove it, and drop its address from the flags of all servers and "
             "from the clients.",
             [Command("master remove", [evidence.masters, master.address])])])


def _disagreement(evidence: Evidence, masters: Sequence[SurveyedServer], voters: dict[str, str]) -> Finding:
    if waiting := [master for master in masters if master.uuid in evidence.master_troubles]:
        return Finding(f"No catalog is running at {listed(master.address for master in waiting)}."
                       f"{_troubles(evidence, waiting)}", [
            Step("A master that has lost its catalog gets a copy from the leader by itself. If that does not happen, "
                 "remove the cause that it reports.")])
    strangers = [master.address for master in masters if master.uuid not in voters]
    if not strangers:
        return Finding("The masters do not agree on their leader, term or members.", [
            Step("This heals by itself within seconds after an election. If it lasts, check that the masters can "
                 "reach each other.")])
    return Finding(f"The masters' Raft configuration has no voter at {listed(strangers)}.", [
        Step("A master that is joining becomes a voter by itself once it has copied the catalog."),
        Step("One that was removed, or belongs to another cluster, must be left out:",
             [Command("cluster doctor", [",".join(voters.values()) or evidence.masters])])])


def _no_catalog(evidence: Evidence, down: Sequence[SurveyedServer], up: Sequence[SurveyedServer]) -> Finding:
    start = Step(f"Start the masters at {listed(master.address for master in down)}. The others wait for them, because "
                 "they may have the catalog.")
    return Finding(f"No master has a running catalog.{_troubles(evidence, up)}",
                   [start] if down else [Step("Masters that are starting need no help."), REPAIR_LOGS, _REBUILD])


def _lost_majority(evidence: Evidence, down: Sequence[SurveyedServer], emptied: Sequence[SurveyedServer],
                   survivors: Sequence[SurveyedServer]) -> Finding:
    """`emptied` are the masters that respond, but have no catalog with which they could vote."""
    steps = [Step("Start those masters again with their directories. That loses nothing."), REPAIR_LOGS]
    uuid = evidence.longest_log(CATALOG, [master.uuid for master in survivors])
    best = next((master for master in survivors if master.uuid == uuid), None)
    if best is not None and not down:
        steps.append(Step(
            f"If their catalogs are lost for good, let the master at {best.address} lead, which has the longest log. "
            "The others then get a copy. Changes to tables that only the lost catalogs had are lost.",
            [Command("remote_replica unsafe_change_config",
                     [best.address, CATALOG, *(master.uuid for master in survivors)])]))
    elif best is not None and (directories := evidence.master_directories.get(best.uuid)):
        steps.append(Step(
            f"If they are lost for good, the master at {best.address} has the longest log. Stop all masters, run this "
            f"on its machine, and start it alone with --master_addresses={best.address}. Changes to tables that only "
            "the lost masters had are lost, and the other masters must never run again with their directories.",
            [Command("local_replica cmeta rewrite_raft_config", [CATALOG, f"{best.uuid}:{best.address}"],
                     [f"--{name}={value}" for name, value in sorted(directories.items()) if value], is_offline=True)]))
    elif not survivors:
        steps.append(_REBUILD)
    causes = [f"there is no {what} {listed(master.address for master in masters)}"
              for what, masters in (("response from", down), ("running catalog at", emptied)) if masters]
    return Finding(f"The masters have lost their majority, because {' and '.join(causes) or 'the others are absent'}."
                   f"{_troubles(evidence, emptied)}", steps)
