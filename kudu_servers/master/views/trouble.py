"""What is wrong with the cluster, and since when: the findings of a master's first page. Pure.

A finding is a row. Its `health` is that of its subject, or WARNING for something that ksck does not count as an error.
"""
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Final
from urllib.parse import quote

from kudu_servers.base.generic import printable
from kudu_servers.master.views.servers import SeenServer, address_text
from kudu_servers.master.views.tables import SeenTablet
from kudu_servers.pages.site import Row
from kudu_storage.common.certificate_expiry import expiry_warning
from kudu_storage.common.majority import majority_size
from kudu_storage.common.protos import pb
from kudu_storage.common.report_text import counted

WARNING: Final = "WARNING"
_NAMES_MAX: Final = 3
_ADJECTIVES: Final = {"UNAVAILABLE": "unavailable", "UNDER_REPLICATED": "under-replicated", "RECOVERING": "recovering"}


def finding(kind: str, name: str, health: str, error: str, since_at: float | None, link: str) -> Row:
    """`link` is a URL relative to the first page. The last two keys are those that any server's trouble has."""
    return {"kind": kind, "name": name, "health": health, "error": error, "since_at": since_at, "link": link,
            "table_name": name if kind == "table" else None, "tablet_id": None}


def of_tablet_servers(servers: Sequence[SeenServer], now: float) -> Iterator[Row]:
    for server, row, error in servers:
        link = f"tablet-servers?q={row['uuid']}"
        if error is not None:
            error += " It is in maintenance mode." if row["in_maintenance"] else ""
            yield finding("tablet server", row["address"], "UNAVAILABLE", error, now - row["silent_seconds"], link)
        elif server.lacks_space:
            yield finding("tablet server", row["address"], WARNING,
                          "Its disk is nearly full, so it rejects writes and new replicas.", None, link)
        if error is None and server.certificate is not None:
            yield from of_certificates("tablet server", row["address"], [server.certificate], now, link)


def of_certificates(kind: str, address: str, certificates: Iterable[pb.CertificatePB], now: float,
                    link: str) -> Iterator[Row]:
    """A server whose RPC certificate has expired still sends heartbeats, but clients refuse to talk to it."""
    for one in certificates:
        if warning := expiry_warning(printable(one.name[:80]), one.expires_at, now):
            is_fatal = one.is_required and now >= one.expires_at
            yield finding(kind, address, "UNAVAILABLE" if is_fatal else WARNING, f"{warning[0].upper()}{warning[1:]}.",
                          max(one.expires_at, 0) if is_fatal else None, link)


def of_unregistered(addresses: Mapping[bytes, str]) -> Iterator[Row]:
    """The servers that have replicas but are unknown to this master. It cannot tell since when they are gone."""
    for uuid, address in addresses.items():
        yield finding("tablet server", address, "UNAVAILABLE",
                      f"It has replicas, but has not registered with this master. Its UUID is {printable(uuid)}.", None,
                      "tablet-servers")


def unregistered_servers(tablets: Iterable[SeenTablet], registered: Set[bytes]) -> dict[bytes, str]:
    """Return the addresses that the tablets' Raft configurations have for servers that are not registered."""
    found: dict[bytes, str] = {}
    known = set(registered)
    for seen in tablets:
        if not known.issuperset(seen.lost):
            found.update((peer.permanent_uuid, address_text(peer.last_known_addr))
                         for peer in seen.entry.consensus_state.committed_config.peers
                         if peer.permanent_uuid in seen.lost and peer.permanent_uuid not in known)
            known.update(found)
    return found


def of_table(row: Row, tablets: Sequence[SeenTablet], addresses: Mapping[bytes, str],
             down_since: Mapping[bytes, float]) -> Iterator[Row]:
    """`addresses` has all tablet servers, and `down_since` the time of the last heartbeat of each unavailable one."""
    if row["health"] not in _ADJECTIVES:
        return
    unhealthy = [seen for seen in tablets if seen.health in _ADJECTIVES]
    counts = Counter(seen.health for seen in unhealthy)
    lost = sorted(addresses[uuid] for uuid in {uuid for seen in unhealthy for uuid in seen.lost})
    error = ", ".join(f"{counts[health]:,} of {counted(len(tablets), 'tablet')} {_is(counts[health])} {adjective}"
                      for health, adjective in _ADJECTIVES.items() if counts[health]) + "."
    if lost:
        more = f" and {len(lost) - _NAMES_MAX} more" if len(lost) > _NAMES_MAX else ""
        error += f" Replicas are not running on {', '.join(lost[:_NAMES_MAX])}{more}."
    times = (_since(seen, down_since) for seen in unhealthy if seen.health == row["health"])
    yield finding("table", row["table_name"], row["health"], error, min(filter(None, times), default=None),
                  table_link(row))


def table_link(row: Row) -> str:
    return f"table?id={quote(row['table_id'], safe='')}"


def _since(seen: SeenTablet, down_since: Mapping[bytes, float]) -> float | None:
    """A tablet is under-replicated since its first loss, and unavailable since the loss that cost its majority."""
    losses = sorted(filter(None, (down_since.get(uuid, seen.degraded_at) for uuid in seen.lost)))
    if not losses:
        return seen.degraded_at or None
    member_count = len(seen.tablet.known.members)
    fatal_count = member_count - majority_size(member_count) + 1
    return losses[:fatal_count][-1] if seen.health == "UNAVAILABLE" else losses[0]


def verdict(findings: Sequence[Row], *, leads: bool, has_leader: bool, unavailable_count: int = 0) -> Row:
    """Sum the findings up. Only the leader master knows the tables, so a follower never says HEALTHY.

    `unavailable_count` counts the tablets without a majority or a leader, also those that are RECOVERING.
    """
    errors = [row for row in findings if row["health"] != WARNING]
    lost_tables = [row for row in errors if (row["kind"], row["health"]) == ("table", "UNAVAILABLE")]
    state = "UNAVAILABLE" if lost_tables or unavailable_count or not has_leader else "DEGRADED" if errors else \
        "HEALTHY" if leads else "UNKNOWN"
    counts = Counter((row["kind"], row["health"]) for row in errors)
    sentences = [f"{counted(count, kind)} {_is(count)} {_ADJECTIVES[health]}."
                 for (kind, health), count in counts.items()]
    if unavailable_count and not lost_tables:
        sentences.append(f"{counted(unavailable_count, 'tablet')} {_is(unavailable_count)} unavailable meanwhile.")
    if not has_leader:
        sentences.insert(0, "This master knows no leader master, so clients cannot open or change tables.")
    elif not errors:
        sentences.append("All servers respond, and every tablet has all its replicas." if leads
                         else "All tablet servers that have registered with this master respond.")
    if warning_count := len(findings) - len(errors):
        sentences.append(f"There {_is(warning_count)} {counted(warning_count, 'warning')}.")
    return {"state": state, "summary": " ".join(sentences),
            "since_at": min(filter(None, (row["since_at"] for row in lost_tables or errors)), default=None)}


def _is(count: int) -> str:
    return "is" if count == 1 else "are"
