"""The bugs of earlier releases and of blind_bugs.toml, as replacements in today's source. bug_hunt.py hunts them.

They measure the simulation: no workload, fault or check may be written for one of them in particular.
"""
import tomllib
from pathlib import Path

from sim.mutations import Mutation

# By name. Where several safeguards stand in a bug's way today, it has a mutation for each.
BUGS: dict[str, list[Mutation]] = {}
_CLIENT = "kudu_storage/client/cluster"


def _bug(name: str, what: str, *replacements: tuple[str, str, str]) -> None:
    BUGS[name] = [Mutation(name, what, *replacement) for replacement in replacements]


# -- wrong data --------------------------------------------------------------------------------------------------------
_bug("bootstrap_by_timestamps", "Bootstrap decides by timestamps which writes are already flushed.",
     ("kudu_storage/tablet/replica/replicated/recovery.py", "if recovered.has_lost_commits else 0",
      "if newest_flushed(recovered.rowsets) > recovered.applied_timestamp else 0"),
     ("kudu_storage/tablet/stores/disk_rowset.py",
      "return any(finder.has_change_since(row, timestamp) for finder in self._delta_finders())", "return True"))
_bug("commit_without_condition", "A transaction commits although another write has overtaken it.",
     ("kudu_servers/tablet_replica/decider.py", "if since and (decided or has_changed(rows, since)):", "if False:"))
_bug("early_read_latest", "A restarted replica serves READ_LATEST before its pending operations are decided.",
     ("kudu_servers/tserver/scans/new_scan.py", "in (READ_LATEST, READ_YOUR_WRITES) and not",
      "== READ_YOUR_WRITES and not"))
_bug("stale_read_your_writes", "READ_YOUR_WRITES on a restarted replica reads 10 s before its last write.",
     ("kudu_servers/tserver/scans/new_scan.py", "in (READ_LATEST, READ_YOUR_WRITES) and not", "== READ_LATEST and not"),
     ("kudu_servers/tserver/scans/new_scan.py", "self.tablet.oldest_read_time, ", ""),
     ("kudu_storage/tablet/replica/replicated/recovery.py",
      "recovered.clean_timestamp + 1 if recovered.clean_timestamp else 0",
      "max(recovered.applied_timestamp - (10_000_000 << 12), 0)"))
_bug("forgotten_clock", "A restarted server forgets how far its hybrid clock was ahead, so a snapshot can change.",
     ("kudu_servers/base/clock_bound.py", "keep_bound(self._file.forget(), self._raise)", "keep_bound(0, None)"),
     ("kudu_servers/base/clock_bound.py", "if self._is_restart and wait_s > 0:", "if False:"),
     ("kudu_servers/tablet_replica/bootstrap.py", "replace(recovered, floor=shared.clock.resume())", "recovered"))
_bug("reused_ids", "Bootstrap takes the counter of an auto-incrementing column from the live rows.",
     ("kudu_storage/tablet/replica/replicated/recovery.py", "    recovered.rows.share()\n", """\
    recovered.rows.share()
    from kudu_storage._native.tablet import highest_number
    from kudu_storage._native.rows import RowLayout
    from kudu_storage.tablet.scans.scanner import scan_view
    if names := [column.name for column in rows.schema if column.auto_incrementing]:
        blocks_of_ids = scan_view(rows.view, RowLayout(rows.schema.project(names)), rows.latest())
        rows._auto_counter = max(map(highest_number, blocks_of_ids), default=0)
"""))
_bug("unconditional_statements", "A statement writes the rows that it has read, even if they have changed since.",
     ("kudu_storage/table/row_changes.py", "[] if op is RowOp.INSERT else self._columns", "[]"))
_bug("second_cluster", "Empty masters take one that is opening its catalog for empty, and it accepts their group.",
     ("kudu_servers/master/survey.py", "if not one.is_empty and one.config is None and", "if False and"),
     ("kudu_servers/master/joining.py", "any(one.term for one in survey.masters)", "False"),
     ("kudu_servers/master/peers.py", "if not members or uuid in members or uuid in self._confirmed:", "if True:"))

# -- servers that never recover ----------------------------------------------------------------------------------------
_bug("silent_connection", "A connection that has gone silent is kept.",
     ("kudu_storage/rpc/channel.py", "elif self.options.silence_s:", "elif False:"),
     ("kudu_storage/rpc/link.py", "if self.unreachable_s >= UNREACHABLE_S:", "if False:"))
_bug("stale_address", "A host name is not resolved again.",
     ("kudu_storage/rpc/dialer.py", "found = await shielded(self._start_lookup())",
      "found = self._first if self.addresses else await shielded(self._start_lookup())\n"
      "        self._first = found"))
_bug("failed_for_ever", "A replica that failed for lack of space or descriptors is never reopened.",
     ("kudu_servers/tablet_manager/backoff.py", "return isinstance(error, OSError) or is_shortage(error)",
      "return False"))
_bug("no_reserve", "The flags for reserved disk space have no effect.",
     ("kudu_servers/base/space.py", "in disks if left_bytes <= 0)", "in disks if False)"),
     ("kudu_servers/base/space.py", 'directory.reserved_bytes = self._flags["fs_data_dirs_reserved_bytes"]', "pass"))
_bug("leaderless_after_rebuild", "The master believes no report about a tablet that unsafe_rebuild stored.",
     ("kudu_servers/master/rules/reports.py", "return reporter in known.members + reported.members",
      "return bool(known.members) and reporter in known.members + reported.members"))
_bug("unused_new_disk", "A replaced data disk is never used.",
     ("kudu_servers/base/directories.py", "        _add_new_data_roots(roots, disk)\n", "        pass\n"))
_bug("kept_blocks", "Replaced blocks are deleted only by a later maintenance step, which a quiet tablet never has.",
     ("kudu_storage/tablet/maintenance/policies.py", "if facts.orphaned_bytes:", "if False:"),
     ("kudu_storage/tablet/maintenance/operations.py", "return self.orphans.delete_unused()\n", """\
earlier, self._unused = getattr(self, "_unused", set()), self.orphans.unused()
            return self._metadata.delete_orphans(only=earlier & self._unused)
"""))
_bug("kept_deleted_rows", "Deleted rows keep their disk space while their rowset has a live row.",
     ("kudu_storage/tablet/maintenance/delta_policy.py", "return garbage if garbage >=", "return 0 if garbage >="))
_bug("refused_after_clock_fix", "A server that once started with its clock ahead is refused after it is corrected.",
     ("kudu_servers/master/state/tservers.py", "instance_seqno and not before.is_doubtful:", "instance_seqno:"),
     ("kudu_servers/tserver/server.py", "if base.clock.is_held_back():", "if False:"))
_bug("future_timestamps", "A server with its clock ahead gives clients timestamps that all other servers refuse.",
     ("kudu_servers/tserver/clock_check.py", "self._clock.hold_back(latest_us", "abs(latest_us"),
     (f"{_CLIENT}/propagation.py", "if ahead_us <= AHEAD_US_MAX // 2:", "if True:"))
_bug("signed_timestamps", "Replicas refuse each other's timestamps from May 2041 on.",
     ("consensus/transport/extras.py", "= 2**64 - 2**48", "= 2**63 - 1"))
_bug("expired_certificate", "A server that was down past its certificate's life does not rejoin.",
     ("kudu_servers/security/own_certificate.py", "if time.time() < self._expires_at:", "if True:"))
_bug("scanner_dies_with_replica", "A running scan dies when its replica is moved or dropped.",
     ("kudu_servers/tserver/scans/scanners.py", " == tablet_id and scanner.scan is None)", " == tablet_id)"))

# -- the client --------------------------------------------------------------------------------------------------------
_bug("retry_as_proof", "A refusal after a retry is taken for proof that this client created or dropped the table.",
     (f"{_CLIENT}/table_changes.py",
      " and (before is None or before.table_id != now.table_id) and _matches(now, request):", ":"),
     (f"{_CLIENT}/table_changes.py", "before, is_known = await self._describe(table_name=request.name), True",
      "before, is_known = None, True"),
     (f"{_CLIENT}/table_changes.py", "        before = await self._describe(table_name=name)\n", """\
        try:
            return await self._masters.call("DeleteTable", request, self._deadline)
        except ClusterError as error:
            if error.repeated and error.code == statuses.NOT_FOUND:
                return
            raise
"""))
_bug("locked_out_client", "A client whose token has expired cannot find the leader master.",
     (f"{_CLIENT}/masters.py", "            return await self._ask_without_token(address)\n", "            raise\n"))
_bug("expired_scanner", "A scanner expires while its reader pauses.",
     (f"{_CLIENT}/keep_alive.py", "self._call = self._channel.start_call(typed.method, request, self._on_response)",
      "pass"))
_bug("read_ahead_deadline", "The reader's own pauses use up the deadline of the read-ahead.",
     (f"{_CLIENT}/tablet_scan.py", "self._send(self.server, None)",
      "self._send(self.server, None)\n            self._deadline = Deadline(self.spec.timeout_s)"),
     (f"{_CLIENT}/tablet_scan.py", "block = self._taken(await self._next_response(deadline, on_busy))", """\
if getattr(self, "_deadline", deadline).is_over:
            raise deadline.expired(f"scanning tablet {self.tablet.id}")
        block = self._taken(await self._next_response(deadline, on_busy))"""))
_bug("keep_alive_raises", "keep_alive() raises on a healthy scan whose last batch is being read ahead.",
     (f"{_CLIENT}/tablet_scan.py", "await asyncio.wait((pending,), timeout=deadline.left_s)", "pass"))
_bug("waits_for_follower", "A snapshot scan waits for one follower that is cut off, and tries no other replica.",
     (f"{_CLIENT}/tablet_scan.py", "await self._after_refusal(server, trouble, deadline, what)",
      "await deadline.pause(trouble, what)"),
     (f"{_CLIENT}/tablet_scan.py", "if (self._reads_snapshot or self._search is not None) and",
      "if self._search is not None and"))

BLIND_BUGS = tomllib.loads(Path(__file__).with_name("blind_bugs.toml").read_text())
for _name, _blind in BLIND_BUGS.items():
    _bug(_name, _blind["what"], (_blind["path"], _blind["old"], _blind["new"]))
