"""mypy checks here that the classes of embedded tablets and of the client follow the protocols. Nothing runs it."""
from kudu_storage import client
from kudu_storage.client import aio
from kudu_storage.embedded.aio import AsyncTablet
from kudu_storage.embedded.tablet import Tablet
from kudu_storage.table.protocols import AsyncTableProtocol, ScannerProtocol, SessionProtocol, TableProtocol
from kudu_storage.tablet.scans.scanner import Scanner
from kudu_storage.tablet.writes.session import Session

TABLES: list[type[TableProtocol]] = [Tablet, client.Table]
ASYNC_TABLES: list[type[AsyncTableProtocol]] = [AsyncTablet, aio.Table]
SCANNERS: list[type[ScannerProtocol]] = [Scanner, client.Scanner]
SESSIONS: list[type[SessionProtocol]] = [Session, client.Session]
