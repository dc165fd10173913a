"""What operators' actions share: the RPCs for which there is no command, and patience."""
import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from kudu_servers.master.rules.flags import FLAGS as MASTER_FLAGS
from kudu_servers.tserver.flags import FLAGS as TSERVER_FLAGS
from kudu_storage.cli.online.connection import Connection
from kudu_storage.client.admin.single_server import SingleServer
from kudu_storage.client.cluster.addresses import parse_addresses
from kudu_storage.errors import ClusterError
from kudu_storage.rpc.proxy import typed_method
from sim.cluster.cluster import Server
from sim.cluster.run import Run, Violation
from sim.cluster.world import disturb, note

_CONNECTION = Connection(timeout_s=15, negotiation_s=3)
_DEFAULTS = {"master": {flag.name: flag.default for flag in MASTER_FLAGS},
             "tserver": {flag.name: flag.default for flag in TSERVER_FLAGS}}


def flag_of(run: Run, kind: str, name: str) -> Any:
    """The value with which the servers of this kind start."""
    return run.cluster.flags_for(kind).get(name, _DEFAULTS[kind][name])


def healing_time_s(run: Run) -> float:
    """How long the cluster may need once the faults have ended.

    A replica may be added on a server that is gone but not yet presumed dead. It is then replaced a second time.
    """
    failed_s = flag_of(run, "tserver", "follower_unavailable_considered_failed_sec")
    timeouts_ms = sum(flag_of(run, "master", name) for name in
                      ("tserver_unresponsive_timeout_ms", "tablet_creation_timeout_ms", "master_ts_rpc_timeout_ms"))
    return 2 * failed_s + timeouts_ms / 1000 + 60 * run.plan.settings.heartbeat_s + 60


def insist(run: Run, what: str, problem: Callable[[], object]) -> None:
    """Call `problem` until it returns something false. It must do so in time once the faults have ended."""
    heartbeat_s = pause_s = run.plan.settings.heartbeat_s
    deadline_s = None
    while found := problem():
        if run.is_calm:
            deadline_s = deadline_s or run.elapsed_s() + healing_time_s(run)
            if run.elapsed_s() > deadline_s:
                raise Violation(f"an operator cannot {what}\n{found}")
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, 8 * heartbeat_s)


@contextlib.contextmanager
def holding_redundancy(run: Run) -> Iterator[bool]:
    """Whether the block has `run.redundancy`. It does not wait for it."""
    is_held = run.redundancy.acquire(blocking=False)
    try:
        yield is_held
    finally:
        if is_held:
            run.redundancy.release()


def command(run: Run, *arguments: str, patience_s: float | None = None) -> int:
    """Run an online command, in which MASTERS stands for the masters' addresses. Returns its exit status."""
    note(f"kudu-storage {' '.join(arguments)}")
    masters = ",".join(run.cluster.master_addresses)
    status, _ = run.cluster.command(*(masters if word == "MASTERS" else word for word in arguments),
                                    f"--timeout_ms={_CONNECTION.timeout_s * 1000}", patience_s=patience_s)
    run.counts["operator commands that failed" if status else "operator commands that succeeded"] += 1
    return status


def call_server(server: Server, service: str, method: str, **fields: Any) -> Any:
    """The response of one server. Raises ClusterError."""
    disturb(None)
    addresses, request = parse_addresses(server.address), typed_method(service, method).request_type(**fields)
    return _CONNECTION.run(addresses, lambda cluster: SingleServer(
        cluster.servers, addresses[0], _CONNECTION.timeout_s).call(service, method, request))


def error_of(call: Callable[..., object], *arguments: Any, **fields: Any) -> ClusterError | None:
    """Make a call, and return its error instead of raising it."""
    try:
        call(*arguments, **fields)
    except ClusterError as error:
        note(f"the operator's RPC failed: {error.detail}")
        return error
    return None


def set_maintenance_mode(run: Run, uuid: str, is_on: bool) -> None:
    """Until it succeeds."""
    change = "enter_maintenance" if is_on else "exit_maintenance"
    insist(run, "change the maintenance mode",
           lambda: command(run, "tserver", "state", change, "MASTERS", uuid, "--allow_missing_tserver"))
