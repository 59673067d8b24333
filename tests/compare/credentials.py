"""A key and a JSON web token for logins, generated for each run."""

import base64
import subprocess
import tempfile

from .federation import encode


def generate() -> tuple[str, str]:
    """Returns the public key, and a token that it verifies."""
    with tempfile.NamedTemporaryFile() as key:
        _openssl("genrsa", "-out", key.name, "2048")
        claims = {"sub": "web", "iss": "issuer", "iat": 1, "exp": 2**32}
        signed = b".".join(_encoded(encode(part)) for part in ({"alg": "RS256", "typ": "JWT"}, claims))
        signature = _openssl("dgst", "-sha256", "-sign", key.name, data=signed)
        return _openssl("rsa", "-in", key.name, "-pubout").decode(), (signed + b"." + _encoded(signature)).decode()


def _openssl(*arguments: str, data: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


def _encoded(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")
