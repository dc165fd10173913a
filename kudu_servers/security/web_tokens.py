"""Verifies JSON Web Tokens (JWT) against their issuer's key set (JWKS). Thread-safe; any method may block.

- The key determines the algorithm, never the token.
- The key set is reloaded only on a schedule, so that forged tokens cannot make a server flood the issuer.
"""
import http.client
import logging
import threading
import time
import urllib.request
from typing import Final

import jwt

from kudu_servers.security.options import SecurityOptions
from kudu_servers.security.secrets import FILE_BYTES_MAX, read_file
from kudu_storage.errors import AuthenticationRefused, InvalidArgument
from kudu_storage.rpc.core.codes import RpcCode

_FETCH_S: Final = 10.0
_log = logging.getLogger(__name__)


class JwtVerifier:
    """Verifies JWTs. The constructor loads the key set, and raises InvalidArgument if it cannot."""

    def __init__(self, options: SecurityOptions) -> None:
        self._options = options
        self._reading = threading.Lock()
        self._keys = self._read()

    def user_of(self, token: bytes) -> str:
        """Return the token's subject. As in Kudu, audience and issuer are not checked. Raises AuthenticationRefused."""
        self._refresh()
        try:
            key_id = jwt.get_unverified_header(token).get("kid")
            key = next((key for key in self._keys if key.key_id == key_id), None)
            if key is None:
                raise jwt.InvalidTokenError("the JWKS has no key with the token's key ID")
            claims = jwt.decode(token, key, [key.algorithm_name], {"verify_aud": False, "require": ["sub"]})
            return str(claims["sub"].encode().decode())     # JSON can contain unpaired surrogates
        except jwt.InvalidSignatureError:       # in Kudu's words, which its clients' tests look for
            raise AuthenticationRefused("JWT verification failed: failed to verify signature: VerifyFinal failed",
                                        code=RpcCode.FATAL_INVALID_JWT) from None
        except (jwt.PyJWTError, ValueError, RecursionError) as error:
            raise AuthenticationRefused(f"JWT verification failed: {str(error)!a:.200}",
                                        code=RpcCode.FATAL_INVALID_JWT) from None

    def _refresh(self) -> None:
        if time.monotonic() >= self._stale_at and self._reading.acquire(blocking=False):
            try:
                self._keys = self._read()
            except InvalidArgument as error:
                _log.warning("%s; continuing with the previous JWKS", error)
            finally:
                self._reading.release()

    def _read(self) -> list[jwt.PyJWK]:
        options = self._options
        self._stale_at = time.monotonic() + options.jwks_update_frequency_s
        try:
            if options.jwks_url:
                with urllib.request.urlopen(options.jwks_url, timeout=_FETCH_S) as response:
                    data = response.read(FILE_BYTES_MAX)
            else:
                data = read_file("jwks_file_path", options.jwks_file_path)
            return list(jwt.PyJWKSet.from_json(data.decode()).keys)
        except (OSError, http.client.HTTPException, ValueError, TypeError, AttributeError, jwt.PyJWTError) as error:
            raise InvalidArgument(f"cannot load the JWKS from {options.jwks_url or options.jwks_file_path}: "
                                  f"{error}") from None
