"""Clocks that are wrong for a while, and long times in which nothing happens."""
import contextlib
import random
from collections.abc import Iterator

from sim.cluster.faults.choices import claim_some, log_uniform, one_server, outage_s
from sim.cluster.faults.processes import crash, start, start_later
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.settings import DAY_S, YEAR_S
from sim.cluster.timeline import events
from sim.cluster.world import EPOCH_S, Host, note, now

SKEW_S_MAX = 4.5                        # in either direction, so that no two clocks differ by 10 s
RESULT_TRACKER_S = 3600                 # Kudu's --remember_clients_ttl_ms
SIGN_BIT_AT_S = 2**51 / 1e6 - EPOCH_S   # in May 2041 a hybrid timestamp reaches 2**63
SIMULATED_S_MAX = 25 * YEAR_S           # see WALL_CLOCK_S_MIN in kernel/clock.c


def set_clock(host: Host, error_s: float) -> None:
    note(f"the clock of {host} is " + (f"off by {error_s:+.1f} s" if error_s else "corrected"))
    host.set_clock_error(error_s)


@contextlib.contextmanager
def far_off(run: Run, rng: random.Random, host: Host, error_s: float = 0) -> Iterator[None]:
    """Only one server's clock at a time: two that agree cannot be told from right ones.

    A server with a one-replica tablet that finds neither a master nor its last timestamp at startup keeps the
    timestamps of its wrong clock until that time arrives (docs/internals/tserver.md). If it has warned of this, the
    time is skipped.
    """
    error_s = error_s or rng.choice((1, 1, -1)) * rng.choice((rng.uniform(10, 60), log_uniform(rng, 60, 30 * DAY_S)))
    if any(abs(server.host.clock_error_s) > SKEW_S_MAX for server in run.cluster.servers):
        yield
        return
    began_s = now()
    set_clock(host, error_s)
    yield
    set_clock(host, 0)
    if error_s > 0 and any(event.host == host.name and event.time_s > began_s and "trusts its own clock" in event.text
                           for event in events(run.timeline())):
        pass_time(run, error_s)


def pass_time(run: Run, seconds: float) -> None:
    if now() + seconds < SIMULATED_S_MAX:
        note(f"{seconds:.0f} s pass ({seconds / DAY_S:.1f} days)")
        run.world.skip_time(seconds)


@fault()
def skew_clocks(run: Run, rng: random.Random) -> None:
    """Within the bound that the servers tolerate."""
    hosts = [server.host for server in run.cluster.servers] + run.client_hosts
    for _ in range(rng.randint(1, 3)):
        for host in rng.sample(hosts, rng.randint(1, len(hosts))):
            set_clock(host, rng.uniform(-SKEW_S_MAX, SKEW_S_MAX))
        if not run.wait(2 * outage_s(run, rng)):
            break
    for host in hosts:
        if host.clock_error_s:
            set_clock(host, 0)


@fault()
def step_clock(run: Run, rng: random.Random) -> None:
    """Of one running server or client, far beyond the bound."""
    with far_off(run, rng, one_server(run, rng).host if rng.random() < 0.8 else rng.choice(run.client_hosts)):
        run.wait(outage_s(run, rng))


@fault()
def start_with_wrong_clock(run: Run, rng: random.Random) -> None:
    """One of the servers that went down comes back first, with a wrong clock. It is corrected while it runs, or not."""
    with claim_some(run, rng) as servers:
        crash(run, rng, servers, cuts_power=rng.random() < 0.3)
        for server in servers[:1]:
            with far_off(run, rng, server.host):
                start(server)
                start_later(run, rng, servers[1:])
                run.wait(outage_s(run, rng))
                restarted = [server] if rng.random() < 0.5 else []
                crash(run, rng, restarted)
            start_later(run, rng, restarted)


@fault(weight=2)
def skip_time(run: Run, rng: random.Random) -> None:
    """Past one of the cluster's lifetimes. Some servers may be down meanwhile."""
    settings = run.plan.settings
    flags = {**settings.master_flags, **settings.tserver_flags}
    lifetimes_s = [value for name, value in flags.items() if name.endswith(("_seconds", "_max_age_sec")) and value > 0]
    seconds = rng.choice([*lifetimes_s, RESULT_TRACKER_S, 14 * DAY_S]) * rng.uniform(1, 1.2)
    if now() < SIGN_BIT_AT_S and rng.random() < 0.15:
        seconds = max(0, SIGN_BIT_AT_S - now() - settings.heartbeat_s * rng.uniform(0, 10))
    with claim_some(run, rng) if rng.random() < 0.4 else run.claim(rng, []) as servers:
        crash(run, rng, servers)
        pass_time(run, seconds)
        start_later(run, rng, servers)
