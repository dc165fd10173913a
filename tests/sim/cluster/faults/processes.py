"""Servers that are killed, stopped or paused, and machines that lose power. No acknowledged write may be lost."""
import contextlib
import random
import time
from collections.abc import Iterator

from kudu_storage.fs.files.layout import RECOVERY_SUFFIX
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import claim_some, log_uniform, names, outage_s, wait_for_a_bad_moment
from sim.cluster.registry import fault
from sim.cluster.run import Run
from sim.cluster.world import note


def crash(run: Run, rng: random.Random, servers: list[Server], *, cuts_power: bool = False) -> None:
    """All at the same instant. The power stays on in a cluster that does not sync its logs."""
    cuts_power = cuts_power and run.plan.settings.flags.get("log_force_fsync_all", True)
    if servers:
        note(f"{'cut the power of' if cuts_power else 'kill'} {names(servers)}")
    for server in servers:
        server.cut_power(rng) if cuts_power else server.kill()


def start(server: Server) -> None:
    note(f"start {server}" if server.host.is_up else f"power on {server}")
    if not server.host.is_up:
        server.host.power_on()
    server.start()


def start_later(run: Run, rng: random.Random, servers: list[Server]) -> None:
    """Together, or one after the other."""
    is_staggered = rng.random() < 0.5
    for server in servers:
        if is_staggered or server is servers[0]:
            run.wait(outage_s(run, rng))
        start(server)


@contextlib.contextmanager
def paused(servers: list[Server]) -> Iterator[None]:
    processes = [server.process for server in servers]
    note(f"pause {names(servers)}")
    for process in processes:
        process.set_paused(True)
    yield
    note(f"resume {names(servers)}")
    for process in processes:
        process.set_paused(False)


def interrupt_startup(run: Run, rng: random.Random, server: Server, *, cuts_power: bool = False) -> None:
    """Start a server that is down, and crash it while it formats, bootstraps or catches up."""
    start(server)
    if rng.random() < 0.6:
        rng.choice(server.host.disks).wait_for_names(round(log_uniform(rng, 1, 40)), 15)
    else:
        time.sleep(log_uniform(rng, 0.001, 15))
    crash(run, rng, [server], cuts_power=cuts_power)


@fault(weight=3)
def kill(run: Run, rng: random.Random) -> None:
    with claim_some(run, rng) as servers:
        wait_for_a_bad_moment(run, rng, servers)
        crash(run, rng, servers)
        start_later(run, rng, servers)


@fault(weight=2)
def cut_power(run: Run, rng: random.Random) -> None:
    with claim_some(run, rng) as servers:
        if servers and rng.random() < 0.6:
            rng.choice(servers).wal_disk.wait_for_write(10 * run.plan.settings.heartbeat_s)
        else:
            wait_for_a_bad_moment(run, rng, servers)
        crash(run, rng, servers, cuts_power=True)
        start_later(run, rng, servers)


@fault(weight=1.5)
def crash_repeatedly(run: Run, rng: random.Random) -> None:
    with claim_some(run, rng) as servers:
        wait_for_a_bad_moment(run, rng, servers)
        crash(run, rng, servers, cuts_power=rng.random() < 0.5)
        for server in servers:
            for _ in range(rng.randint(1, 3) if server in servers[:2] else 0):
                interrupt_startup(run, rng, server, cuts_power=rng.random() < 0.5)
            start(server)


@fault()
def interrupt_kudus_bootstrap(run: Run, rng: random.Random) -> None:
    """The files as a Kudu server leaves them if it dies while it rewrites its logs from their recovery directories."""
    with claim_some(run, rng) as servers:
        crash(run, rng, servers)
        for server in servers:
            with contextlib.suppress(OSError):      # The disk may be failing or full.
                for log in sorted((server.wal_disk.path / "kudu" / "wals").glob("?" * 32)):
                    recovery = log.with_suffix(RECOVERY_SUFFIX)
                    if any(log.glob("wal-*")) and not recovery.exists():
                        log.rename(recovery)
                        if rng.random() < 0.5:
                            log.mkdir()
                            (log / "wal-000000001").touch()
        start_later(run, rng, servers)


@fault()
def restart(run: Run, rng: random.Random) -> None:
    """With SIGTERM, and sometimes with a reboot."""
    with claim_some(run, rng) as servers:
        wait_for_a_bad_moment(run, rng, servers)
        is_rolling, reboots = rng.random() < 0.5, rng.random() < 0.3
        for server in servers:
            note(f"stop {server}")
            server.stop()
            if reboots:
                for disk in server.host.disks:
                    disk.sync()
                server.host.power_off()
            if is_rolling:
                start(server)
                run.wait(run.plan.settings.heartbeat_s * log_uniform(rng, 0.1, 10))
        start_later(run, rng, [] if is_rolling else servers)


@fault(weight=1.5)
def pause(run: Run, rng: random.Random) -> None:
    with claim_some(run, rng) as servers:
        wait_for_a_bad_moment(run, rng, servers)
        with paused(servers):
            run.wait(outage_s(run, rng))
