"""Groups whose members can be made to give an operation different outcomes."""
import hashlib
from pathlib import Path

from support.replicas.disk_machines import OnSqlite
from support.replicas.replica_group import Group, Register
from support.waiting import until

from consensus import StateDiverged, StateMachine


class Odd(Register):
    """It raises KeyError for the payloads in `fails`, and accepts those in `accepts`, which the others reject."""

    def __init__(self):
        super().__init__()
        self.fails, self.accepts = set(), set()

    def apply(self, op):
        if op.payload in self.fails:
            raise KeyError(op.payload)
        return self.values.append("odd") if op.payload in self.accepts else super().apply(op)

    def query(self, payload):
        return list(self.values)


class OddWithoutSnapshots(Odd):
    """It replays its whole log at each start, and no peer can replace its state."""

    snapshot, restore = StateMachine.snapshot, StateMachine.restore


class OddOnDisk(OnSqlite):
    def __init__(self, path):
        super().__init__(path)
        self.fails, self.accepts = set(), set()

    def apply(self, op):
        if op.payload in self.fails or (op.payload.startswith(b"!") and op.payload not in self.accepts):
            raise KeyError(op.payload)
        return super().apply(op)


class Hashed(OddOnDisk):
    def state_hash(self):
        return hashlib.sha256(b"".join(self.payloads())).digest()


class Members(Group):
    def __init__(self, directory, names="abc", kind=Odd, **options):
        super().__init__(directory, names, **options)
        self.kind = kind

    def machine(self, name):
        return self.kind() if issubclass(self.kind, Register) else self.kind(self.folder / f"{name}.db")

    def make(self, name, **options):
        return super().make(name, **{"sm": options.pop("sm", None) or self.machine(name), **options})

    async def leader_and_follower(self):
        leader = await self.leader()
        return leader, next(replica for replica in self.replicas.values() if replica is not leader)

    async def stopped(self, replica):
        await until(lambda: replica.failure, f"{replica.name} to stop")
        assert isinstance(replica.failure, StateDiverged)
        assert [other.name for other in self.replicas.values() if other.failure] == [replica.name]
        return replica.failure

    async def healed(self, replica):
        """Wait until the member has diverged and has the others' state again. Returns what its trail says of that."""
        trail = Path(replica.folder, "trail", replica.tablet_id)
        await until(lambda: (trail.exists() and "needs a fresh snapshot" in trail.read_text()) or replica.failure,
                    f"{replica.name} to notice that it differs")
        states = [await one.query(timeout=60) for one in self.replicas.values()]
        assert all(state == states[0] for state in states) and not any(one.failure for one in self.replicas.values())
        return trail.read_text().rpartition("needs a fresh snapshot")[2].splitlines()[0]
