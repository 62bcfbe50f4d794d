"""Finds the caller of a client certificate, which the TLS handshake has verified."""

import re
from collections.abc import Mapping
from typing import Any, Final

lazy from cryptography import x509

from esb.clock import Clock
from esb.errors import NoCredentials, Unauthorized
from esb.message.caches import sized_cache
from esb.plugin.callers import Caller, Credentials

NAME_FORM: Final = re.compile(r"(DNS|URI|email):.+|[A-Za-z][A-Za-z0-9.]*=.+")
"""An alternative name with its type, or a whole subject as in RFC 4514."""


class ClientCertificates:
    """Authenticates callers by their TLS client certificates (mutual TLS).

    `names` has the name that the certificate of each caller must have.
    """

    def __init__(self, names: Mapping[str, str], clock: Clock) -> None:
        self._names = {caller: comparable_name(name) for caller, name in names.items()}
        self._clock = clock

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """Returns the one known caller whose name the client certificate has. Raises Unauthorized.

        The expiry of a certificate is checked here too, because a connection or its session can outlast it.
        """
        if not credentials.certificate:
            raise NoCredentials("no client certificate was sent")
        claims, names, ends = _read_certificate(credentials.certificate)
        callers = [caller for caller, name in self._names.items() if name in names]
        if len(callers) != 1:
            owners = f"{len(callers)} known callers, and must match only one" if callers else "no known caller"
            raise Unauthorized(f"the certificate of {claims['subject']} matches {owners}")
        if ends < self._clock.now():
            raise Unauthorized(f"the certificate of {callers[0]} has expired")
        return Caller(callers[0], (), claims)


def comparable_name(name: str) -> str:
    """Normalises a certificate's name for comparison.

    The case of a host name does not count, nor does a space behind a comma of a subject.
    """
    if name.startswith("DNS:"):
        return f"DNS:{name[4:].lower()}"
    return name if name.startswith(("URI:", "email:")) else re.sub(r"((?<!\\)(?:\\\\)*,) +", r"\1", name)


@sized_cache(256)
def _read_certificate(der: bytes) -> tuple[Mapping[str, Any], frozenset[str], float]:
    """Parses a DER certificate, and returns its claims, all its names, and its expiry time. Raises Unauthorized."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        listed = [item.value for item in certificate.extensions if isinstance(item.value, x509.SubjectAlternativeName)]
        labels = {x509.DNSName: "DNS", x509.UniformResourceIdentifier: "URI", x509.RFC822Name: "email"}
        names = [f"{labels[type(one)]}:{one.value}" for many in listed for one in many if type(one) in labels]
        spelling = {x509.NameOID.EMAIL_ADDRESS: "emailAddress", x509.NameOID.SERIAL_NUMBER: "serialNumber"}
        subject, issuer = (name.rfc4514_string(spelling) for name in (certificate.subject, certificate.issuer))
    except ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        raise Unauthorized("the client certificate cannot be read") from None
    claims = {"subject": subject, "issuer": issuer, "names": names, "serial": f"{certificate.serial_number:x}"}
    ends = certificate.not_valid_after_utc.timestamp()
    return claims, frozenset([subject, *map(comparable_name, names)]), ends
