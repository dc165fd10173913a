"""Retries that arrive long after their write: after flushes, log GC, restarts, elections and tablet copies."""
import random
import uuid

import kudu_storage.client as kudu
from kudu_storage.common.protos import pb
from sim.cluster.model.rows import Operation
from sim.cluster.model.tables import Table
from sim.cluster.registry import workload
from sim.cluster.run import Run, Violation
from sim.cluster.workloads import raw_rpcs
from sim.cluster.workloads.excuses import clocks_were_right
from sim.cluster.workloads.users import User, connected
from sim.cluster.workloads.writing import record_of, some_keys, write_some
from sim.cluster.world import now

_REMEMBERED_S = 500     # The result tracker keeps a response for 600 s.
_ATTEMPTS_MAX = 12


@workload(weight=3)
def retry_late(run: Run, rng: random.Random) -> None:
    """The write changes no row, so that it may be sent at any time. Its timestamp shows whether it ran again."""
    with connected(run, rng) as user:
        for table, handle in user.rounds():
            with some_keys(user, table) as keys, user.call("finding tablets", table).judged():
                if keys:
                    table.rows.release(keys[1:])
                    del keys[1:]
                    _retry(user, table, handle, keys[0])


def _retry(user: User, table: Table, handle: kudu.Table, key: int) -> None:
    run, client_id, began_s, first = user.run, uuid.uuid4().hex, now(), None
    operation = Operation("insert" if table.rows.is_present(key) else "update", key, {"value": 0})
    write = getattr(handle, f"new_{operation.kind}")(record_of(table, handle, operation))
    for attempt in range(_ATTEMPTS_MAX):
        tablet = next((tablet for tablet, holds in user.tablets(handle) if holds(key)), None)
        if tablet is None or not table.is_live or key not in table.writable_keys():
            return
        leader = tablet.leader or user.rng.choice(tablet.replicas)
        request_id = pb.RequestIdPB(client_id=client_id, seq_no=0, first_incomplete_seq_no=0, attempt_no=attempt)
        try:
            response = raw_rpcs.call(handle, leader, "Write", raw_rpcs.write_request(handle, tablet, [write]),
                                     request_id.SerializeToString()).message
        except raw_rpcs.Unserved:
            response = None
        if now() - began_s > _REMEMBERED_S or not clocks_were_right(run):
            return
        if response is not None:
            process = next((one.process for one in run.cluster.tservers if one.host.name == leader.address.host), None)
            first = first or (response, leader.uuid, process)
            _compare(run, first[0], response)
            if leader.uuid != first[1]:
                run.counts["a retry is recognized by another leader"] += 1
            elif process is not first[2]:
                run.counts["a retry is recognized by a restarted server"] += 1
        write_some(user, table, handle, "frame", is_bulky=attempt == 0 and user.rng.random() < 0.5)
        if not run.wait(user.rng.uniform(0, 8) * run.plan.settings.heartbeat_s):
            return


def _compare(run: Run, first: pb.WriteResponsePB, again: pb.WriteResponsePB) -> None:
    codes = [[error.error.code for error in response.per_row_errors] for response in (first, again)]
    is_same = (first.timestamp, codes[0]) == (again.timestamp, codes[1])
    if not is_same and "failed to save request ids" not in run.timeline():      # as it may on a full disk
        raise Violation(f"a retried write is executed again\nfirst {first}, then {again}")
