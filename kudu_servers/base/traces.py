"""RPC traces: those of slow RPCs go to the server's log, and all recorded ones to OpenTelemetry.

Spans are created in a thread after the RPC, since an exporter may block. OpenTelemetry does nothing until a program
imports it and sets a provider, so this module never imports it first.
"""
import logging
import math
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

lazy from opentelemetry import trace

from kudu_servers.base.flags import Flags
from kudu_storage.common.version import __version__
from kudu_storage.rpc.call_log import CallLog, CallRecord

SPANS_WAITING_MAX: Final = 256      # more are dropped
_LOG_EVERY_S: Final = 5.0          # one stall makes thousands of RPCs slow
_log = logging.getLogger(__name__)


class Traces:
    """Logs and exports RPC traces. `calls` goes into the ServerOptions, and `uuid` is set once the server's is known.
    """

    def __init__(self, flags: Flags) -> None:
        self.calls = CallLog(self._recorded)
        self.uuid = ""
        self._flags = flags
        self._logged_at = -math.inf
        self._capacity = threading.Semaphore(SPANS_WAITING_MAX)
        self._exporter: ThreadPoolExecutor | None = ThreadPoolExecutor(1, "spans")
        flags.watch(self._tune)

    def _tune(self) -> None:
        self.calls.slow_s = self._flags["rpc_duration_too_long_ms"] / 1000

    def close(self) -> None:
        exporter, self._exporter = self._exporter, None
        if exporter is not None:
            exporter.shutdown(wait=False, cancel_futures=True)

    def _recorded(self, call: CallRecord) -> None:
        now = call.received + call.seconds
        if call.seconds >= self.calls.slow_s and now >= self._logged_at + _LOG_EVERY_S:
            self._logged_at = now
            _log.info("slow RPC: %s from %s%s took %.3f s%s", call.method, call.peer,
                      f" for tablet {call.tablet_id}" if call.tablet_id else "", call.seconds,
                      "".join(f", {step} after {seconds:.3f}" for step, seconds in call.steps))
        if ("opentelemetry.trace" in sys.modules and self._exporter is not None
                and self._capacity.acquire(blocking=False)):
            try:
                self._exporter.submit(self._export, call, time.time_ns()).add_done_callback(
                    lambda _: self._capacity.release())
            except RuntimeError:        # the interpreter is ending, or has no thread to give
                self.close()

    def _export(self, call: CallRecord, ended_ns: int) -> None:
        began_ns = ended_ns - int(call.seconds * 1e9)
        span = trace.get_tracer("kudu_storage", __version__).start_span(
            f"{call.service}/{call.method}", kind=trace.SpanKind.SERVER, start_time=began_ns, attributes={
                "rpc.system": "krpc", "rpc.service": call.service, "rpc.method": call.method, "kudu.caller": call.peer,
                "kudu.server": self.uuid, "kudu.request_bytes": call.size_bytes})
        if call.tablet_id:
            span.set_attribute("kudu.tablet_id", call.tablet_id)
        for step, seconds in call.steps:
            span.add_event(step, timestamp=began_ns + int(seconds * 1e9))
        if call.refusal is not None:
            span.set_status(trace.StatusCode.ERROR)
        span.end(ended_ns)
