"""Errors with which the master rejects a request, and their encoding in a response's `error` field. Pure."""
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum
from typing import Final

from google.protobuf.message import Message
from google.protobuf.text_format import MessageToString

from consensus.transport.codes import AppStatus
from kudu_storage.common.protos import pb

_TEXT_LENGTH_MAX: Final = 2000      # a refusal quotes what it was given, which may be as large as a request


class MasterError(IntEnum):
    """MasterErrorPB.Code."""

    UNKNOWN_ERROR = 1
    INVALID_SCHEMA = 2
    TABLE_NOT_FOUND = 3
    TABLE_ALREADY_PRESENT = 4
    TOO_MANY_TABLETS = 5
    CATALOG_MANAGER_NOT_INITIALIZED = 6
    NOT_THE_LEADER = 7
    REPLICATION_FACTOR_TOO_HIGH = 8
    TABLET_NOT_RUNNING = 9
    EVEN_REPLICATION_FACTOR = 10
    ILLEGAL_REPLICATION_FACTOR = 11
    INCOMPATIBLE_REPLICA_MANAGEMENT = 12
    NOT_AUTHORIZED = 14
    MASTER_ALREADY_PRESENT = 15
    TABLE_SOFT_DELETED = 16


class MasterRefusal(Exception):
    """An error for a response. Clients retry after NOT_THE_LEADER and CATALOG_MANAGER_NOT_INITIALIZED only."""

    def __init__(self, text: str, status: AppStatus = AppStatus.INVALID_ARGUMENT,
                 code: MasterError = MasterError.UNKNOWN_ERROR) -> None:
        half = _TEXT_LENGTH_MAX // 2
        super().__init__(text if len(text) <= _TEXT_LENGTH_MAX else f"{text[:half]}...{text[-half:]}")
        self.status, self.code = status, code

    def fill(self, error: pb.MasterErrorPB) -> None:
        """Store the code and the status in a response's `error` field."""
        error.code = self.code
        self.fill_status(error.status)

    def fill_status(self, status: pb.AppStatusPB) -> None:
        """Store only the status."""
        status.code, status.message = self.status, str(self).encode("utf-8", "backslashreplace").decode()


@contextmanager
def as_invalid_schema() -> Iterator[None]:
    """Give the code INVALID_SCHEMA to each MasterRefusal that is raised in the block."""
    try:
        yield
    except MasterRefusal as refusal:
        refusal.code = MasterError.INVALID_SCHEMA
        raise


def not_leading(why: str, status: AppStatus = AppStatus.SERVICE_UNAVAILABLE) -> MasterRefusal:
    return MasterRefusal(why, status, MasterError.NOT_THE_LEADER)


def table_not_found(why: str) -> MasterRefusal:
    return MasterRefusal(why, AppStatus.NOT_FOUND, MasterError.TABLE_NOT_FOUND)


def not_authorized(why: str) -> MasterRefusal:
    return MasterRefusal(f"Unauthorized action: {why}", AppStatus.NOT_AUTHORIZED, MasterError.NOT_AUTHORIZED)


def quoted(message: Message) -> str:
    """Return a part of a request as one line, for an error message."""
    size = message.ByteSize()
    return MessageToString(message, as_one_line=True, as_utf8=False) if size <= _TEXT_LENGTH_MAX else f"<{size} bytes>"
