"""The pages and metrics of any server's process: its identity, RPCs, maintenance, flags and threads."""
import sys
import threading
import time
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from types import FrameType
from typing import Any, Final

from consensus.transport.addresses import join_address
from kudu_servers.base.flags import text_of
from kudu_servers.base.generic import printable
from kudu_servers.base.process_memory import resident_bytes
from kudu_servers.base.server import VERSION
from kudu_servers.pages.metrics import Entity, summary
from kudu_servers.pages.site import Page, Query, Row, Sections, Site, paced
from kudu_storage._native.base import Durations
from kudu_storage.common.certificate_expiry import expiry_warning
from kudu_storage.common.protos import enum_name
from kudu_storage.fs.files.space import disk_space
from kudu_storage.rpc.call_log import SLOW_CALLS_MAX, CallRecord
from kudu_storage.rpc.server import ServerConnection

RUNNING_CALLS_MAX: Final = 500


class ProcessPages:
    def __init__(self, site: Site) -> None:
        self._site, self._base = site, site.base
        self._started_at = site.base.endpoint.instance_seqno / 1e6

    def pages(self) -> list[Page]:
        return [
            Page("maintenance-manager", "Maintenance", self._maintenance,
                 {"recent": "Newest first. A tablet's own page lists the operations that could run next."}),
            Page(
                "rpcz", "RPCs", self._calls, {
                "running": f"RPCs in flight, at most the {RUNNING_CALLS_MAX} oldest. Trace times count from receipt.",
                "slow": f"The latest {SLOW_CALLS_MAX} RPCs that took --rpc_duration_too_long_ms or longer.",
                "samples": "One recent RPC of each method."}),
            Page("varz", "Flags", self._flags, raw=self._raw_flags),
            Page("stacks", "Threads", self._stacks, {"threads": "Stacks of Python threads, innermost frame first."})]

    def identity(self) -> Row:
        base = self._base
        return {"uuid": base.uuid, "rpc_addresses": [join_address(*address) for address in base.advertised],
                "version": VERSION, "started_at": self._started_at, "up_seconds": time.time() - self._started_at,
                "memory_bytes": resident_bytes(), "log_folder": str(base.roots.wal_root),
                "data_folders": [str(directory.path) for directory in base.tenant.directories]}

    def certificate_warnings(self) -> list[str]:
        warnings = (expiry_warning(one.name, one.expires_at, time.time())
                    for one in self._base.keyring.expiries.by_source.values())
        return list(filter(None, warnings))

    def entities(self) -> Iterator[Entity]:
        scheduler = self._base.scheduler
        pending = self._site.ask_each(self._connections, attrgetter("pending_calls"))
        yield Entity("server", {"uuid": self._base.uuid}, {
            "start_time_seconds": self._started_at, "cpu_seconds_total": time.process_time(),
            "resident_bytes": resident_bytes(), "memory_limit_bytes": self._base.memory.limit_bytes,
            "rows_memory_bytes": scheduler.used_bytes,
            "rows_memory_limit_bytes": scheduler.memory_budget_bytes, "connections": len(pending),
            "running_calls": sum(pending), "out_of_space": self._base.space.shortage is not None,
            "time_seconds": time.time()})
        yield _disk_entity(self._base.roots.wal_root, "wal", {})
        for directory in self._base.tenant.directories:
            yield _disk_entity(directory.path, "data", {"failed": directory.failure is not None})
        for source, certificate in self._base.keyring.expiries.by_source.items():
            yield Entity("certificate", {"source": source}, {"expiry_time_seconds": certificate.expires_at})
        for watch in self._base.reloader.watches:
            yield Entity("reload", {"source": watch.name}, {"failed": watch.failure is not None})
        for labels, durations, refused in self._site.ask(self._methods):
            yield Entity("rpc", labels, {"seconds": durations, "refused_total": refused})
        for kind, total in scheduler.stats()["totals"].items():
            yield Entity("maintenance", {"kind": kind},
                         {f"{name}_total": total[name] for name in ("done", "failed", "seconds")})

    # -- calls ---------------------------------------------------------------------------------------------------------
    def _connections(self) -> set[ServerConnection]:
        server = self._base.endpoint.server
        return set() if server is None else server.connections

    def _methods(self) -> list[tuple[dict[str, str], Durations, int]]:
        return [({"method": method, "service": service}, log.durations.copy(), log.refused_count)
                for (service, method), log in sorted(self._base.traces.calls.methods.items())]

    def _calls(self, _: Query) -> Sections:
        site, log, clock = self._site, self._base.traces.calls, self._base.loop.time
        by_connection = site.ask_each(self._connections, lambda one: list(one.running.values())[:RUNNING_CALLS_MAX])
        oldest = sorted((call for calls in paced(by_connection) for call in calls), key=attrgetter("received"))
        running = site.ask_each(lambda: oldest[:RUNNING_CALLS_MAX], lambda call: CallRecord.of(call, clock()))
        slow, samples, epoch = site.ask(lambda: (
            list(log.slow), [method.sample for _, method in sorted(log.methods.items())], time.time() - clock()))
        calls: Sections = {name: [_call_row(call, epoch) for call in paced(records) if call is not None]
                           for name, records in (("running", running), ("slow", slow), ("samples", samples))}
        return {
            **calls,
            "methods": [{**labels, **summary(durations), "refused": refused}
                        for labels, durations, refused in site.ask(self._methods)],
            "connections": site.ask_each(self._connections, lambda one: {
                "caller": one.peer_text, "user": one.user[:256], "state": one.state.name,
                "running_calls": one.pending_calls, "unsent_bytes": one.unsent_bytes})}

    # -- the others ----------------------------------------------------------------------------------------------------
    def _maintenance(self, _: Query) -> Sections:
        stats = self._base.scheduler.stats()
        return {
            "scheduler": {"threads": stats["threads"], "tablets": len(stats["tablets"]), "error": stats["trouble"]},
            "running": list(map(_action_row, stats["running"])),
            "failures": stats["failures"],
            "totals": [{"kind": kind, "done": total["done"], "nothing_to_do": total["nothing"],
                        "failed": total["failed"], "time_seconds": total["seconds"]}
                       for kind, total in stats["totals"].items()],
            "recent": [{**_action_row(ended), "ago_seconds": ended["seconds_ago"], "outcome": ended["outcome"],
                        "error": ended["error"]} for ended in stats["ended"]]}

    def _flags(self, _: Query) -> Sections:
        flags = self._base.flags
        rows: list[Row] = [
            {"flag": name, "value": flags.shown(name, self._site.hides_rows), "default": text_of(flag.default),
             "can_change": flag.runtime, "meaning": flag.help} for name, flag in sorted(flags.known.items())]
        return {"given": [row for row in rows if flags.was_set(row["flag"])],
                "ignored": [{"warning": warning} for warning in flags.warnings],
                "defaults": [row for row in rows if not flags.was_set(row["flag"]) and row["meaning"]]}

    def _raw_flags(self) -> str:
        """Return the flags in the layout of Kudu's /varz?raw, which has no line break after a heading."""
        flags = self._base.flags
        lines = {name: printable(f"--{name}={flags.shown(name, self._site.hides_rows)}\n")
                 for name in sorted(flags.known)}
        changed = (line for name, line in lines.items() if flags.latest(name) != flags.known[name].default)
        return f"Non-default Command-line Flags{''.join(changed)}\nAll Command-line Flags{''.join(lines.values())}\n"

    def _stacks(self, _: Query) -> Sections:
        """List the threads' stacks without using the event loop, since this page is for when that hangs."""
        frames = sys._current_frames()
        frames.pop(threading.get_ident())       # its own frame would keep all the others, in a cycle
        return {"threads": [{"name": thread.name, "stack": list(_stack(frames[thread.ident]))}
                            for thread in threading.enumerate() if thread.ident in frames]}


def _disk_entity(path: Path, use: str, values: Row) -> Entity:
    """A disk that has failed, or does not report its size, has no sizes: zeros would look like a full disk."""
    if not values.get("failed") and (space := disk_space(path)).capacity_bytes:
        values = values | space._asdict()
    return Entity("disk", {"directory": printable(str(path)), "use": use}, values)


def _stack(frame: FrameType | None) -> Iterator[str]:
    while frame is not None:
        yield f"{frame.f_globals.get('__name__')}:{frame.f_lineno} {frame.f_code.co_qualname}"
        frame = frame.f_back


def _call_row(call: CallRecord, epoch: float) -> Row:
    return {"method": call.method, "tablet_id": call.tablet_id, "caller": call.peer, "user": call.user,
            "request_bytes": call.size_bytes, "received_at": epoch + call.received, "time_seconds": call.seconds,
            "timeout_seconds": call.timeout_s,
            "trace": [{"step": step, "after_seconds": seconds} for step, seconds in call.steps],
            "error": None if call.refusal is None else enum_name("kudu.rpc.ErrorStatusPB.RpcErrorCodePB", call.refusal)}


def _action_row(said: dict[str, Any]) -> Row:
    action = said["action"]
    return {"kind": action["kind"], "tablet_id": action["tablet_id"], "target": action["target"], "why": action["text"],
            "time_seconds": said["seconds"]}
