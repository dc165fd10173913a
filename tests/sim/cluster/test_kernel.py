"""The simulated kernel behaves as Linux does where the product depends on it. Each test is its own simulation."""
import asyncio
import errno
import os
import random
import select
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from sim.cluster.disk_journal import Change, UnsyncedChanges
from sim.cluster.kernel import kernel
from sim.cluster.runner import worker_environment
from sim.cluster.world import EPOCH_S, World, now

SCENARIOS = {}


def simulated(scenario):
    def test(tmp_path: Path) -> None:
        done = subprocess.run([sys.executable, __file__, scenario.__name__, tmp_path], env=worker_environment(),
                              capture_output=True, text=True, start_new_session=True, timeout=120)
        assert done.returncode == 0, done.stderr

    SCENARIOS[scenario.__name__] = scenario
    return test


def connection(world: World):
    """The hosts of a client and a server, and their sockets."""
    client, server = world.add_host("client"), world.add_host("server")
    kernel.move_thread(server.index)
    listener = socket.create_server(("0.0.0.0", 1))
    kernel.move_thread(client.index)
    calling = socket.socket()
    calling.setblocking(False)
    assert calling.connect_ex(("server", 1)) == errno.EINPROGRESS
    time.sleep(0.01)
    return client, server, calling, listener.accept()[0]


@pytest.mark.slow
@simulated
def test_waiting_takes_no_real_time_and_hosts_have_their_own_clocks(world: World) -> None:
    ahead = world.add_host("ahead")
    ahead.set_clock_error(100)
    assert not threading.Event().wait(86_400)
    time.sleep(86_400)
    asyncio.run(asyncio.sleep(86_400))
    assert now() == pytest.approx(3 * 86_400, abs=0.01)
    assert time.time() == pytest.approx(EPOCH_S + now(), abs=0.01)
    kernel.move_thread(ahead.index)
    assert time.time() == pytest.approx(EPOCH_S + now() + 100, abs=0.01)


@pytest.mark.slow
@simulated
def test_only_simulated_hosts_can_be_named_or_reached(world: World) -> None:
    with pytest.raises(socket.gaierror):
        socket.getaddrinfo("unknown.invalid", 1)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("sim", 1), timeout=1)
    with pytest.raises(TimeoutError):
        socket.create_connection((str(world.unused_ip()), 1), timeout=1)


@pytest.mark.slow
@simulated
def test_a_partition_delays_data_until_the_next_retransmission(world: World) -> None:
    client, server, calling, accepted = connection(world)
    world.cut(client, server)
    calling.send(b"late")
    time.sleep(10)
    world.restore(client, server)
    time.sleep(2)
    with pytest.raises(BlockingIOError):
        accepted.recv(10)
    time.sleep(1)       # the sixth retransmission comes after 12.6 s
    assert accepted.recv(10) == b"late"
    calling.close()
    time.sleep(0.01)
    assert accepted.recv(10) == b""


@pytest.mark.slow
@simulated
def test_a_host_without_power_is_silent_and_resets_the_connection_after_its_boot(world: World) -> None:
    _, server, calling, _accepted = connection(world)
    server.power_off()
    calling.send(b"lost")
    time.sleep(1)
    with pytest.raises(BlockingIOError):
        calling.recv(10)
    server.power_on()
    time.sleep(1)
    with pytest.raises(ConnectionResetError):
        calling.recv(10)


@pytest.mark.slow
@simulated
def test_keepalive_ends_an_idle_connection_that_the_network_drops(world: World) -> None:
    client, server, calling, _accepted = connection(world)
    calling.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    world.blackhole_connections(client, server)
    time.sleep(89)
    with pytest.raises(BlockingIOError):
        calling.recv(10)
    time.sleep(2)
    with pytest.raises(TimeoutError):
        calling.recv(10)


@pytest.mark.slow
@simulated
def test_a_unix_socket_blocks_only_its_thread_until_the_other_end_acts(world: World) -> None:
    def echo() -> None:
        poller = select.poll()
        poller.register(listener, select.POLLIN)
        poller.poll()
        with listener.accept()[0] as accepted:
            time.sleep(1)
            accepted.sendall(b"".join(iter(lambda: accepted.recv(1000), b"")))
            time.sleep(1)

    os.chdir(world.own_host.add_disk("disk").path)
    listener, calling, data = socket.socket(socket.AF_UNIX), socket.socket(socket.AF_UNIX), os.urandom(100_000)
    listener.bind("socket")
    listener.listen()
    threading.Thread(target=echo).start()
    time.sleep(1)
    calling.connect("socket")
    calling.sendall(data)
    assert now() == pytest.approx(2, abs=0.1)
    time.sleep(1)
    calling.shutdown(socket.SHUT_WR)
    assert b"".join(iter(lambda: calling.recv(1000), b"")) == data
    assert now() == pytest.approx(4, abs=0.1)


@pytest.mark.slow
@simulated
def test_a_full_disk_takes_a_part_and_a_deletion_gives_space_back(world: World) -> None:
    disk = world.own_host.add_disk("disk")
    disk.free_bytes = 8192
    fd = os.open(disk.path / "file", os.O_WRONLY | os.O_CREAT)
    assert os.write(fd, bytes(10_000)) == 8192
    with pytest.raises(OSError, match="No space"):
        os.write(fd, b"more")
    assert os.statvfs(disk.path).f_bavail == 0
    os.unlink(disk.path / "file")
    assert disk.free_bytes == 8192


@pytest.mark.slow
@simulated
def test_a_power_loss_keeps_what_was_synced_and_may_take_back_the_rest(world: World) -> None:
    disk, seen = world.own_host.add_disk("disk"), set()
    for seed in range(200):
        disk.replace()
        with open(disk.path / "log", "wb", buffering=0) as log:
            log.write(b"a" * 600)
            os.fsync(log.fileno())
            (disk.path / "name").write_bytes(b"")
            directory = os.open(disk.path, os.O_RDONLY)
            os.fsync(directory)
            os.close(directory)
            log.write(b"b" * 600)
        os.rename(disk.path / "name", disk.path / "new name")
        disk.lose_power(random.Random(seed))
        seen |= {(disk.path / "log").read_bytes(), *os.listdir(disk.path)}
    synced = b"a" * 600
    assert seen == {"log", "name", "new name", synced, synced + b"b" * 600, synced + bytes(600), synced + b"b" * 424,
                    synced + b"b" * 424 + bytes(176)}


@pytest.mark.slow
@simulated
def test_a_power_loss_may_take_back_a_hard_link_and_its_directory(world: World) -> None:
    disk, seen = world.own_host.add_disk("disk"), set()
    for seed in range(20):
        disk.replace()
        (disk.path / "file").write_bytes(b"kept")
        disk.sync()
        (disk.path / "new").mkdir()
        os.link(disk.path / "file", disk.path / "new" / "link")
        disk.lose_power(random.Random(seed))
        seen.add(tuple(sorted(path.name for path in disk.path.rglob("*"))))
    assert seen == {("file",), ("file", "new"), ("file", "link", "new")}


@pytest.mark.slow
@simulated
def test_a_power_loss_may_take_one_sector_out_of_a_write_into_preallocated_space(world: World) -> None:
    disk, seen = world.own_host.add_disk("disk"), set()
    for seed in range(100):
        disk.replace()
        with open(disk.path / "log", "w+b", buffering=0) as log:
            log.truncate(1536)
            disk.sync()
            log.write(b"b" * 1536)
        disk.lose_power(random.Random(seed))
        seen.add((disk.path / "log").read_bytes()[::512])
    assert seen == {b"bbb", b"\0bb", b"b\0b", b"bb\0", b"b\0\0", b"\0\0\0"}


@pytest.mark.slow
@simulated
def test_the_journal_shows_each_change_until_it_is_synced(world: World) -> None:
    disk = world.own_host.add_disk("disk")
    unsynced = UnsyncedChanges(kernel.disk_at(os.fsencode(disk.path)))
    with open(disk.path / "log", "wb", buffering=0) as log:
        log.write(b"a")
        assert {(entry.change, entry.thread) for entry in unsynced.update().all()} == {
            (Change.CREATED, kernel.journal_thread()), (Change.CHANGED, kernel.journal_thread())}
        os.fsync(log.fileno())
    assert [entry.change for entry in unsynced.update().all()] == [Change.CREATED]
    disk.sync()
    assert not unsynced.update().all() and kernel.disk_at(b"/elsewhere") == -1


if __name__ == "__main__":
    kernel.begin(0, 0, 0)
    SCENARIOS[sys.argv[1]](World(Path(sys.argv[2])))
