"""Kudu's GenericService: a server's status, flags, clock and memory. May not touch: files."""
from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from consensus.server.flags import Flags, text_of
from consensus.transport.identity import GENERIC
from kudu_storage.common.hybrid_clock import HybridClock
from kudu_storage.errors import InvalidArgument
from kudu_storage.rpc.proxy import typed_method
from kudu_storage.rpc.services import Handler, Request, Service, with_messages
from kudu_storage.tablet.scheduler import Scheduler

_log = logging.getLogger(__name__)


class GenericService:
    """status: gives the server's ServerStatusPB."""

    def __init__(self, status: Callable[[], Any], flags: Flags, clock: HybridClock, scheduler: Scheduler) -> None:
        self._status, self._flags, self._clock, self._scheduler = status, flags, clock, scheduler

    def service(self) -> Service:
        """For a server's registry."""
        methods = {"GetStatus": self._get_status, "GetFlags": self._get_flags, "SetFlag": self._set_flag,
                   "ServerClock": self._server_clock, "DumpMemTrackers": self._dump_mem_trackers}
        return Service(GENERIC, {name: _handler(name, fill) for name, fill in methods.items()})

    def _get_status(self, _: Any, response: Any) -> None:
        response.status.CopyFrom(self._status())

    def _server_clock(self, _: Any, response: Any) -> None:
        response.timestamp = self._clock.timestamp()

    def _get_flags(self, message: Any, response: Any) -> None:
        flags, redacts = self._flags, self._flags["redact"] in ("all", "log")
        wanted = set(message.flags) or (flags.known if message.all_flags else flags.given)
        for name, flag in sorted(flags.known.items()):
            tags = [tag for tag in ("runtime", "sensitive") if getattr(flag, tag)]
            if name in wanted and (not message.tags or set(tags) & set(message.tags)):
                response.flags.add(name=name, value=printable(flags.shown(name, redacts)), tags=tags,
                                   is_default_value=flags[name] == flag.default)

    def _set_flag(self, message: Any, response: Any) -> None:
        flag = self._flags.known.get(message.flag)
        if flag is None:
            response.result = response.NO_SUCH_FLAG
        elif not flag.runtime:      # also by force: the server would show a value that it does not use
            response.result = response.NOT_SAFE
            response.msg = "Flag is not safe to change at runtime: this server reads it only when it starts"
        else:
            response.old_value = text_of(self._flags[flag.name])
            try:
                self._flags.change(flag.name, printable(message.value))
            except InvalidArgument as error:
                response.result, response.msg = response.BAD_VALUE, f"Unable to set flag: {error}"
                return
            response.result, response.msg = response.SUCCESS, f"{flag.name} set to {message.value}\n"
            _log.info("--%s changed from %s to %s", flag.name, response.old_value, message.value)

    def _dump_mem_trackers(self, _: Any, response: Any) -> None:
        root = response.root_tracker
        root.id, root.limit = "root", self._scheduler.memory_budget_bytes
        root.current_consumption, root.peak_consumption = self._scheduler.used_bytes, self._scheduler.peak_bytes


def printable(text: str | bytes) -> str:
    """For a message's string: names of files, and strings of other messages, need not be UTF-8."""
    data = text if isinstance(text, bytes) else text.encode("utf-8", "backslashreplace")
    return data.decode("utf-8", "backslashreplace")


def _handler(name: str, fill: Callable[[Any, Any], None]) -> Handler:
    typed = typed_method(GENERIC, name)

    def answer(message: Any, _: Request) -> Any:
        response = typed.response_type()
        fill(message, response)
        return response

    return with_messages(typed.request_type, answer)
