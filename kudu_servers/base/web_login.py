"""--webserver_admin_password_file: HTTP basic authentication, which both browsers and Prometheus support.

Pages and metrics describe all tables, so they have one password for administrators, and no privileges for each user.
"""
import base64
import codecs
import hmac
import re
from typing import Final

from kudu_servers.base.flags import Flags
from kudu_servers.base.reloading import Reloader, Watch
from kudu_servers.security.secrets import read_file
from kudu_storage.errors import InvalidArgument

_FLAG: Final = "webserver_admin_password_file"
_LENGTH_MIN: Final = 16     # nothing limits the rate of attempts


class WebLogin:
    """Without the flag, it admits every request."""

    def __init__(self, flags: Flags) -> None:
        self._path, self._is_private = flags[_FLAG], not flags["allow_world_readable_credentials"]
        self._password: Watch[bytes] | None = None

    async def open(self, reloader: Reloader) -> None:
        """Load the password before the web server listens. Raises InvalidArgument."""
        if self._path:
            self._password = await reloader.watch(_FLAG, [self._path], self._read)

    def admits(self, authorization: str) -> bool:
        """Whether an Authorization header has the password, with any user name. May be called from any thread."""
        if self._password is None:
            return True
        scheme, _, credentials = authorization.partition(" ")
        try:
            password = base64.b64decode(credentials).partition(b":")[2]
        except ValueError:
            return False
        return scheme.lower() == "basic" and hmac.compare_digest(password, self._password.value)

    def _read(self) -> bytes:
        password = read_file(_FLAG, self._path, private=self._is_private).removeprefix(codecs.BOM_UTF8).strip()
        if len(password) < _LENGTH_MIN or not re.fullmatch(rb"[ -~]+", password):
            raise InvalidArgument(f"--{_FLAG} must be an ASCII file with one line of at least {_LENGTH_MIN} characters",
                                  path=self._path, advice="openssl rand -hex 16")
        return password
