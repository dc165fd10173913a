"""JSON Web Tokens for a test cluster. Needs the extra `security`."""
import json
import os
import tempfile
import time
from typing import Final

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from jwt.algorithms import RSAAlgorithm

_ALGORITHM, _KEY_ID = "RS256", "test"
_LIFETIME_S: Final = 3600


class Issuer:
    """A JWT issuer. `flags` make a master trust it until close()."""

    def __init__(self) -> None:
        self._key = _new_key()
        public = {**RSAAlgorithm.to_jwk(self._key.public_key(), as_dict=True), "kid": _KEY_ID, "alg": _ALGORITHM}
        del public["key_ops"]       # Kudu takes no lists in a key
        self._key_set = tempfile.TemporaryFile("w")  # noqa: SIM115 - it has no name, so it goes with this process
        print(json.dumps({"keys": [public]}), file=self._key_set, flush=True)
        self.flags = ["--enable_jwt_token_auth", f"--jwks_file_path=/proc/{os.getpid()}/fd/{self._key_set.fileno()}"]

    def token(self, account: str, subject: str, *, is_valid: bool) -> str:
        """Return a JWT. An invalid one is signed with another key."""
        claims = {"iss": f"auth0/{account}", "sub": subject, "exp": int(time.time()) + _LIFETIME_S}
        key = jwt.Key.load(self._key if is_valid else _new_key(), _ALGORITHM)
        return jwt.encode(claims, key, _ALGORITHM, {"kid": _KEY_ID})

    def close(self) -> None:
        self._key_set.close()


def _new_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(public_exponent=65537, key_size=2048)
