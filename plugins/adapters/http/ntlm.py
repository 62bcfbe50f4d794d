"""The Windows login NTLM over HTTP, with the messages of pyspnego. It logs in a connection, not a request."""

import hashlib
import re
import struct
from base64 import b64decode, b64encode
from typing import Final

import spnego
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from esb_plugins.adapters.http.connection import Response
from spnego.channel_bindings import GssChannelBindings
from spnego.exceptions import SpnegoError

from esb import Unauthorized

_OFFER: Final = re.compile(r"(?:^|,)\s*(NTLM|Negotiate)(?: +([A-Za-z0-9+/]+=*))?\s*(?=,|$)", re.IGNORECASE)


def offers(response: Response) -> dict[str, str]:
    """Returns which of the schemes `NTLM` and `Negotiate` a response offers, each with its token or ""."""
    challenges = _OFFER.findall(response.headers.get("www-authenticate", ""))
    return {"NTLM" if name.upper() == "NTLM" else "Negotiate": token for name, token in challenges}


class Handshake:
    """Makes the tokens of one login.

    `certificate` is the server's certificate in DER, or None without TLS. Under the scheme `Negotiate` the tokens are
    the same, as they are from a Windows client without Kerberos."""

    def __init__(self, user: str, password: str, host: str, certificate: bytes | None) -> None:
        self._context = spnego.client(
            user,
            password,
            hostname=host,
            service="HTTP",
            channel_bindings=None if certificate is None else _channel_bindings(certificate),
            protocol="ntlm",
            options=spnego.NegotiateOptions.use_ntlm,
        )

    def begin(self) -> str:
        """Returns the first token, which asks the server for a challenge."""
        return b64encode(self._context.step() or b"").decode()

    def answer(self, challenge: str) -> str:
        """Returns the token that proves the password. Raises Unauthorized when the challenge is not one of NTLM."""
        try:
            return b64encode(self._context.step(b64decode(challenge)) or b"").decode()
        except (SpnegoError, ValueError, KeyError, struct.error) as error:
            reason = "the challenge of the server is not one of NTLM; Kerberos is not supported"
            raise Unauthorized(reason) from error


def _channel_bindings(certificate: bytes) -> GssChannelBindings:
    """Binds the login to the server's certificate (RFC 5929, 4.1), for the Extended Protection of IIS."""
    try:
        algorithm = x509.load_der_x509_certificate(certificate).signature_hash_algorithm
    except UnsupportedAlgorithm, ValueError:
        algorithm = None
    name = "sha256" if algorithm is None or algorithm.name in ("md5", "sha1") else algorithm.name.replace("-", "_")
    return GssChannelBindings(application_data=b"tls-server-end-point:" + hashlib.new(name, certificate).digest())
