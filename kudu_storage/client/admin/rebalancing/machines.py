"""The placement rule for tablet servers that share a machine: a tablet has at most one replica on each. Pure.

A server names its machine with --machine_name. One without a name has a machine to itself, wherever it runs. As in
host names, letter case does not count.
"""
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kudu_storage.common.protos import pb

MACHINE_NAME: Final = re.compile(r"[A-Za-z0-9_.:-]{0,255}")


def put_machine(registration: pb.ServerRegistrationPB, name: str) -> None:
    """Add the name of a server's machine to its registration, unless it is empty."""
    if name:
        registration.MergeFromString(pb.RegistrationExtrasPB(machine_name=name.encode()).SerializeToString())


def machine_of(registration: pb.ServerRegistrationPB) -> str:
    """Return what `put_machine` has added, or "" if there is nothing or it is not a valid name."""
    name = pb.RegistrationExtrasPB.FromString(registration.SerializePartialToString()).machine_name.decode("latin-1")
    return name.lower() if MACHINE_NAME.fullmatch(name) else ""


class Machines[Server: (str, bytes)]:
    """The machines of a cluster's servers, from their names by server UUID. An unknown server has no name."""

    def __init__(self, names: Mapping[Server, str]) -> None:
        self.names: Mapping[Server, str] = {server: name for server, name in names.items() if name}

    def count(self, servers: Iterable[Server]) -> int:
        """Return how many replicas of one tablet these servers can have."""
        return len(self.one_of_each(servers))

    def one_of_each(self, servers: Iterable[Server]) -> list[Server]:
        """Return one of these servers from each of their machines."""
        return list({self.names.get(server) or (server,): server for server in servers}.values())

    def neighbor(self, server: Server, others: Iterable[Server]) -> Server | None:
        """Return another server on the same machine, from among `others`, or None."""
        if name := self.names.get(server):
            for other in others:
                if other != server and self.names.get(other) == name:
                    return other
        return None

    def allows_move(self, members: Collection[Server], source: Server, target: Server) -> bool:
        """Return whether the target's replica would be the only one of its tablet on its machine."""
        return target not in members and self.neighbor(target, (one for one in members if one != source)) is None

    def spares(self, servers: Iterable[Server], members: Iterable[Server],
               staying: Iterable[Server]) -> set[Server]:
        """Return the servers that may get a replica of a tablet. `staying` are the members that will keep theirs.

        The machine of a member that leaves is free, so a replica can move between the servers of one machine.
        """
        taken = {self.names[server] for server in staying if server in self.names}
        return {server for server in servers if self.names.get(server) not in taken}.difference(members)
