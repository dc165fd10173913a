"""Hosts as network namespaces on one bridge, from which no route leads anywhere else.

The soak runs under ISOLATED, as the first process of namespaces of its own. Nothing that it makes has a name outside
them, and the kernel removes all of it, servers included, when that process ends in any way.
"""
import ipaddress
import itertools
import os
import shutil
import socket
import subprocess
from collections.abc import Iterable
from pathlib import Path

ISOLATED = ("unshare", "--map-root-user", "--net", "--uts", "--mount", "--pid", "--mount-proc", "--kill-child")
SUBNET = ipaddress.IPv4Network("10.77.0.0/16")
_HOSTS_LINE_BYTES = 64


def unavailable_because() -> str | None:
    """Why this machine cannot run the soak, or None if it can."""
    if missing := [name for name in ("unshare", "nsenter", "mount", "ip", "nft") if shutil.which(name) is None]:
        return f"{', '.join(missing)} must be installed"
    probe = "mount --bind /etc/hosts /etc/hosts; ip link add type bridge; ip link add type veth; nft add table ip t"
    done = subprocess.run([*ISOLATED, "sh", "-ec", probe], capture_output=True, text=True, check=False)
    return f"network namespaces cannot be set up: {done.stderr.strip()}" if done.returncode else None


class Host:
    """Attributes:
        enter: Runs the command that follows it on this host.
    """

    def __init__(self, name: str, device: str, enter: Iterable[str] = ()) -> None:
        self.name, self.device, self.enter = name, device, tuple(enter)
        self.ip = ""

    def run(self, script: str) -> None:
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)


class Network:
    """It stands in for the simulation's World.

    Attributes:
        own_host: The bridge itself, on which the soak and all its clients run.
    """

    skipped_s = clock_error_s_max = 0.0     # all hosts have the machine's clock

    def __init__(self, directory: Path) -> None:
        if os.getpid() != 1 or [name for _, name in socket.if_nameindex() if name.startswith(("eth", "en", "wl"))]:
            raise RuntimeError("the soak must run in namespaces of its own")
        self._ips, self._rule_numbers = SUBNET.hosts(), itertools.count()
        self._hosts_file, resolver = directory / "hosts", directory / "nsswitch.conf"
        self._hosts_file.write_text("127.0.0.1 localhost".ljust(_HOSTS_LINE_BYTES - 1) + "\n")
        resolver.write_text("passwd: files\ngroup: files\nhosts: files\n")
        for path in (self._hosts_file, resolver):
            subprocess.run(["mount", "--bind", path, f"/etc/{path.name}"], check=True)
        self.own_host = Host("client", "bridge0")
        self.hosts = [self.own_host]
        socket.sethostname(self.own_host.name)
        self.own_host.run("ip link set lo up; ip link add bridge0 address 02:00:00:00:00:01 up type bridge")
        self.give_new_ip(self.own_host)

    def add_host(self, name: str) -> Host:
        script = f"hostname {name}; echo; exec sleep infinity"
        holder = subprocess.Popen(["unshare", "--net", "--uts", "sh", "-ec", script], stdout=subprocess.PIPE)
        holder.stdout.readline()
        host = Host(name, "eth0", ("nsenter", f"--target={holder.pid}", "--net", "--uts"))
        self.hosts.append(host)
        self.own_host.run(f"ip link add {name} up master bridge0 type veth peer name eth0 netns {holder.pid}")
        host.run("ip link set lo up; ip link set eth0 up")
        self.give_new_ip(host)
        return host

    def give_new_ip(self, host: Host) -> None:
        """The host's name resolves to it at once, and the old address falls silent."""
        host.ip = str(next(self._ips))
        host.run(f"ip address flush dev {host.device}; ip address add {host.ip}/{SUBNET.prefixlen} dev {host.device}")
        with self._hosts_file.open("r+") as file:       # in place, so that a lookup never finds the file empty
            file.seek(_HOSTS_LINE_BYTES * (1 + self.hosts.index(host)))
            file.write(f"{host.ip} {host.name}".ljust(_HOSTS_LINE_BYTES - 1) + "\n")

    def drop_packets(self, host: Host, senders: Iterable[Host], percent: int = 100) -> str:
        """The host loses packets from the senders' present addresses. Returns the argument for pass_packets()."""
        table, ips = f"fault{next(self._rule_numbers)}", ", ".join(sender.ip for sender in senders)
        chance = f"numgen random mod 100 < {percent}" if percent < 100 else ""
        host.run(f"echo 'table ip {table} {{ chain in_ {{ type filter hook input priority 0; "
                 f"ip saddr {{ {ips} }} {chance} drop; }}; }}' | nft -f -")
        return table

    def pass_packets(self, host: Host, table: str) -> None:
        host.run(f"nft delete table ip {table}")
