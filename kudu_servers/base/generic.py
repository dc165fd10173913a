"""Kudu's GenericService: a server's status, flags, clock and memory. May not touch: files."""
import logging
from collections.abc import Callable
from typing import Any, Final

from consensus.transport.identity import GENERIC
from kudu_servers.base.flags import Flags
from kudu_storage._native.base import HybridClock, system_us
from kudu_storage.common.hybrid_time import from_micros
from kudu_storage.common.protos import pb
from kudu_storage.errors import InvalidArgument, Unsupported
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.rpc.services import Handler, Request, Service, with_messages
from kudu_storage.tablet.scheduler import Scheduler

# ServerClock for other servers, which need not be in --user_acl. It reports the system clock, even if the hybrid clock
# is ahead.
CLOCK_SERVICE: Final = "kudu_storage.ClockService"
_log = logging.getLogger(__name__)


def clock_service() -> Service:
    """Return the RPC service that reports this machine's system clock."""
    def fill(_: Any, response: Any) -> None:
        response.timestamp = from_micros(system_us())

    return Service(CLOCK_SERVICE, {"ServerClock": _handler("ServerClock", fill)})


class GenericService:
    """Implements GenericService. `status` returns the server's ServerStatusPB."""

    def __init__(self, status: Callable[[], pb.ServerStatusPB], flags: Flags, clock: HybridClock,
                 scheduler: Scheduler) -> None:
        self._status, self._flags, self._clock, self._scheduler = status, flags, clock, scheduler

    def service(self) -> Service:
        """Return Kudu's GenericService, to be registered with a server."""
        methods: dict[str, Callable[[Any, Any], None]] = {
            "GetStatus": self._get_status, "GetFlags": self._get_flags, "SetFlag": self._set_flag,
            "ServerClock": self._server_clock, "DumpMemTrackers": self._dump_mem_trackers}
        return Service(GENERIC, {name: _handler(name, fill) for name, fill in methods.items()})

    def _get_status(self, _: object, response: pb.GetStatusResponsePB) -> None:
        response.status.CopyFrom(self._status())

    def _server_clock(self, _: object, response: pb.ServerClockResponsePB) -> None:
        response.timestamp = self._clock.timestamp()

    @property
    def _redacts(self) -> bool:
        return self._flags["redact"] in ("all", "log")

    def _get_flags(self, message: pb.GetFlagsRequestPB, response: pb.GetFlagsResponsePB) -> None:
        flags, redacts = self._flags, self._redacts
        wanted = set(message.flags) or {name for name in flags.known if message.all_flags or flags.was_set(name)}
        for name, flag in sorted(flags.known.items()):
            tags = [tag for tag in ("runtime", "sensitive") if getattr(flag, tag)]
            if name in wanted and (not message.tags or set(tags) & set(message.tags)):
                response.flags.add(name=name, value=printable(flags.shown(name, redacts)), tags=tags,
                                   is_default_value=flags.latest(name) == flag.default)

    def _set_flag(self, message: pb.SetFlagRequestPB, response: pb.SetFlagResponsePB) -> None:
        flags = self._flags
        flag = flags.known.get(printable(message.flag).replace("-", "_"))
        if flag is None:
            response.result = response.NO_SUCH_FLAG
            return
        if not flag.runtime and not message.force:
            response.result, response.msg = response.NOT_SAFE, "Flag is not safe to change at runtime"
            return
        response.old_value = printable(flags.shown(flag.name, self._redacts))
        try:
            flags.change(flag.name, printable(message.value), force=message.force,
                         check_consistency=message.run_consistency_check)
        except (InvalidArgument, Unsupported) as error:
            response.result, response.msg = response.BAD_VALUE, f"Unable to set flag: {error}"
            return
        value = flags.shown(flag.name, self._redacts)
        response.result, response.msg = response.SUCCESS, f"{flag.name} set to {value}\n"
        _log.info("--%s changed from %s to %s", flag.name, response.old_value, value)
        if flag.is_read_only_at_start:
            warning = f"the new value of --{flag.name} has no effect: this server reads the flag only when it starts"
            response.msg += f"{warning}\n"      # Kudu's servers send only the first line
            _log.warning("%s", warning)

    def _dump_mem_trackers(self, _: object, response: pb.DumpMemTrackersResponsePB) -> None:
        root = response.root_tracker
        root.id, root.limit = "root", self._scheduler.memory_budget_bytes
        root.current_consumption, root.peak_consumption = self._scheduler.used_bytes, self._scheduler.peak_bytes


def printable(text: str | bytes) -> str:
    """Return valid Unicode for a protobuf string. File names and strings from other messages need not be UTF-8."""
    data = text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")
    return data.decode("utf-8", "backslashreplace")


def _handler(name: str, fill: Callable[[Any, Any], None]) -> Handler:
    typed = typed_method(GENERIC, name)

    def respond(message: Any, _: Request) -> Any:
        response = typed.response_type()
        fill(message, response)
        return response

    return with_messages(typed.request_type, respond)
