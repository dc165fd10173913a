"""Faults in the middle of a tablet copy, of DDL, of a bootstrap or of a scan, which are too short to meet by chance."""
import random

from sim.cluster.admin import command
from sim.cluster.cluster import Server
from sim.cluster.faults.choices import log_uniform, outage_s
from sim.cluster.faults.network import separate
from sim.cluster.faults.operators_replicas import may_lose_voter, pick_tablet
from sim.cluster.faults.outages import fill_logs
from sim.cluster.faults.processes import crash, paused, start, start_later
from sim.cluster.faults.resources import failing, short_of_descriptors, short_of_space
from sim.cluster.registry import fault
from sim.cluster.replication import Census
from sim.cluster.run import Run
from sim.cluster.workloads import ddl
from sim.cluster.workloads.reading import look_up_some, scan_some
from sim.cluster.workloads.users import connected
from sim.cluster.workloads.writing import write_some
from sim.cluster.world import note

_SCANS_MAX = 6


def _wait_for_work(run: Run, rng: random.Random, server: Server, count_max: int) -> None:
    server.wal_disk.wait_for_names(round(log_uniform(rng, 1, count_max)), 10 * run.plan.settings.heartbeat_s)


def strike(run: Run, rng: random.Random, server: Server) -> None:
    """With any kind of fault. The caller has claimed the server."""
    kind = rng.choice(("crash", "restart", "stop", "pause", "cut", "space", "descriptors", "errors"))
    if kind == "cut":
        separate(run, rng, [server.host], [other.host for other in run.cluster.servers], outage_s(run, rng))
    elif kind == "stop":
        note(f"stop {server}")
        server.stop()
        start_later(run, rng, [server])
    elif kind in ("crash", "restart"):
        crash(run, rng, [server], cuts_power=rng.random() < 0.5)
        start(server) if kind == "restart" else start_later(run, rng, [server])
    else:
        disks = server.host.disks
        with {"space": short_of_space(run, disks, 0), "descriptors": short_of_descriptors(rng, [server]),
              "errors": failing(run, rng, [server], disks), "pause": paused([server])}[kind]:
            run.wait(outage_s(run, rng))


@fault(weight=8, tserver_flags={"tablet_copy_throttler_bytes_per_sec": 200_000})
def interrupt_tablet_copy(run: Run, rng: random.Random) -> None:
    """A follower is moved, or removed so that the master adds it again. The fault strikes either end of the copy."""
    writer = run.start_thread(rng.choice(run.client_hosts), fill_logs, run, random.Random(rng.random()))
    while run.wait(rng.uniform(1, 4) * run.plan.settings.heartbeat_s):
        _interrupt_copy(run, rng)
        if rng.random() < 0.5:
            break
    writer.join()


def _interrupt_copy(run: Run, rng: random.Random) -> None:
    if not (picked := pick_tablet(run, rng)):
        return
    (tablet_id, tablet, others), servers = picked, Census(run.cluster).servers
    follower = rng.choice([uuid for uuid in tablet.members if uuid != tablet.leader] or tablet.members)
    target = rng.choice(others or [follower])
    if not {target, tablet.leader} <= servers.keys() or not (others or may_lose_voter(run, tablet_id)):
        return
    change = ("move_replica", "MASTERS", tablet_id, follower, target, "--move_copy_timeout_sec=1") if others \
        else ("remove_replica", "MASTERS", tablet_id, follower)
    operator = run.start_thread(run.world.own_host, command, run, "tablet", "change_config", *change)
    for _ in range(rng.randint(1, 2)):
        _wait_for_work(run, rng, servers[target], 30 if others else 50)
        run.wait(rng.choice((0, log_uniform(rng, 0.01, 2))))
        victim = servers[rng.choice((target, tablet.leader))]
        with run.claim(rng, [server for server in run.cluster.tservers if server is victim]) as victims:
            for server in victims:
                strike(run, rng, server)
    operator.join()


@fault(weight=2)
def interrupt_ddl(run: Run, rng: random.Random) -> None:
    """While a tablet server creates, alters or deletes its replicas. The fault strikes it or a master."""
    def change_tables() -> None:
        with connected(run, random.Random(seed)) as user:
            if (table := user.create_table(is_replicated=True)) and (handle := user.open(table)) is not None:
                write_some(user, table, handle)
                ddl.change_table(user, table, handle, user.rng.choice((ddl.add_column, ddl.drop)))

    seed, server = rng.random(), rng.choice(run.cluster.tservers)
    with run.claim(rng, [server] if rng.random() < 0.8 else run.cluster.masters) as victims:
        client = run.start_thread(rng.choice(run.client_hosts), change_tables)
        server.wal_disk.wait_for_names(rng.randint(1, 40), 10 * run.plan.settings.heartbeat_s)
        for victim in victims:
            strike(run, rng, victim)
    client.join()


@fault(weight=1.5)
def interrupt_bootstrap(run: Run, rng: random.Random) -> None:
    with run.claim(rng, run.cluster.servers) as servers:
        crash(run, rng, servers, cuts_power=rng.random() < 0.5)
        for server in servers:
            start(server)
            _wait_for_work(run, rng, server, 30)
            strike(run, rng, server)


@fault(weight=3, flags={"flush_threshold_secs": 1}, tserver_flags={"scanner_batch_size_rows": 4})
def interrupt_scans(run: Run, rng: random.Random) -> None:
    """Several clients read flushed rows. Their server is struck, or their table loses a range or is dropped."""
    def read(own_rng: random.Random) -> None:
        with connected(run, own_rng) as reader:
            for _ in range(_SCANS_MAX):
                if not run.is_calm and (opened := reader.open(table)) is not None:
                    scan_some(reader, table, opened, is_slow=own_rng.random() < 0.3)
                    look_up_some(reader, table, opened)
                    run.wait(own_rng.random() * heartbeat_s)

    heartbeat_s = run.plan.settings.heartbeat_s
    with connected(run, rng) as user:
        if (table := user.create_table(needs_ranges=True)) is None or (handle := user.open(table)) is None:
            return
        for _ in range(3):
            write_some(user, table, handle, "manual")
        run.wait(5 * heartbeat_s)
        readers = [run.start_thread(host, read, random.Random(rng.random())) for host in run.client_hosts]
        run.wait(rng.choice((0, rng.random())) * heartbeat_s)
        if rng.random() < 0.3:
            ddl.change_table(user, table, handle, rng.choice((ddl.drop, *ddl.RANGE_CHANGES)))
        with run.claim(rng, run.cluster.tservers) as servers:
            for server in servers:
                strike(run, rng, server)
        for thread in readers:
            thread.join()
