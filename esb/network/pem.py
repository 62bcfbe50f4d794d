"""Reads keys and certificates in PEM (RFC 7468), whatever stands around their blocks."""

import calendar
import re
import time
from base64 import b64decode
from collections.abc import Sequence
from typing import Final, NamedTuple

from esb.redaction import decode_key_file

_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----((?:[^-]|-(?!----))*+)(-----END \1-----)?")
"""A block without its end is kept, so that a file which was cut off is refused by its parser."""
_COMMENT: Final = re.compile(r"(?<![^\r\n])[ \t]*#[^\r\n]*")
_BASE64_LINE: Final = re.compile(r".{1,64}")


class PemBlock(NamedTuple):
    """One block. `text` is in the strict form that every library reads."""

    label: str
    text: str

    @property
    def der(self) -> bytes:
        """The decoded content. Raises ValueError."""
        return b64decode(self.text.split("-----")[2])


class Pem(NamedTuple):
    """The blocks of a file or a secret. Of a chain, the holder's own certificate comes first."""

    blocks: Sequence[PemBlock]

    @property
    def text(self) -> str:
        return "".join(block.text for block in self.blocks)

    @property
    def key(self) -> str:
        """The first private key, or "" if there is none."""
        return next((block.text for block in self.blocks if block.label.endswith("PRIVATE KEY")), "")

    @property
    def certificates(self) -> list[PemBlock]:
        return [block for block in self.blocks if block.label == "CERTIFICATE"]


class _CertificateFields(NamedTuple):
    """Three neighbouring fields of a certificate (RFC 5280, 4.1), each as the content of its DER element."""

    issuer: bytes
    validity: bytes
    subject: bytes


def read_pem(content: str | bytes) -> Pem:
    r"""Finds the blocks of keys and certificates, and ignores the text around them and lines that begin with `#`.

    Line ends may be of any kind, lost as in a cell of a table, or written as `\n` as in an environment variable.
    """
    text = decode_key_file(content) if isinstance(content, bytes) else content
    text = _COMMENT.sub("", text.replace("\\r", "\r").replace("\\n", "\n"))
    blocks = [_format_block(*found) for found in _BLOCK.findall(text)]
    own = _find_own_certificate(Pem(blocks).certificates)
    return Pem(sorted(blocks, key=lambda block: block is not own))


def _format_block(label: str, body: str, end: str) -> PemBlock:
    if ":" in body:  # the headers of an encrypted key (RFC 1421), which end with an empty line
        lines = [line.strip() for line in body.strip().splitlines()]
    else:
        lines = _BASE64_LINE.findall("".join(body.split()))
    return PemBlock(label, "\n".join([f"-----BEGIN {label}-----", *lines, end, ""]))


def _find_own_certificate(certificates: Sequence[PemBlock]) -> PemBlock | None:
    """Returns the first certificate that has issued none of the others. A .pfx or .p7b file has them in any order."""
    try:
        chain = {block: _read_fields(block.der) for block in certificates}
    except ValueError, IndexError:  # the parser of the component reports it
        return None
    issuers = {fields.issuer for fields in chain.values() if fields.issuer != fields.subject}
    return next((block for block, fields in chain.items() if fields.subject not in issuers), None)


def not_after(pem: str | bytes) -> float:
    """Returns the expiry of the holder's certificate in a PEM text, in seconds since the epoch. Raises OSError."""
    return read_validity(pem)[1]


def read_validity(pem: str | bytes) -> tuple[float, float]:
    """Returns the beginning and the expiry of the holder's certificate in a PEM text. Raises OSError."""
    certificates = read_pem(pem).certificates
    if not certificates:
        raise OSError("there is no certificate in the file")
    try:
        validity = _read_fields(certificates[0].der).validity
        return _read_time(validity), _read_time(_skip_elements(validity, 1))
    except (ValueError, IndexError) as error:
        raise OSError("the certificate cannot be read") from error


def _read_fields(der: bytes) -> _CertificateFields:
    """Raises ValueError or IndexError for bytes that are no certificate."""
    signed = _read_content(_read_content(der, 0), 0)
    issuer_at = 3 if signed[0] == 0xA0 else 2  # the version is optional
    return _CertificateFields(*(_read_content(_skip_elements(signed, issuer_at + index), 0) for index in range(3)))


def _read_time(der: bytes) -> float:
    moment = _read_content(der, 0).decode("ascii")
    form = "%y%m%d%H%M%SZ" if len(moment) == 13 else "%Y%m%d%H%M%SZ"
    return float(calendar.timegm(time.strptime(moment, form)))


def _content_range(der: bytes, at: int) -> tuple[int, int]:
    """Returns the start and end offset of the content of the DER element at `at`."""
    length = der[at + 1]
    begin = at + 2
    if length & 0x80:
        size = length & 0x7F
        length, begin = int.from_bytes(der[begin : begin + size], "big"), begin + size
    return begin, begin + length


def _read_content(der: bytes, at: int) -> bytes:
    begin, end = _content_range(der, at)
    return der[begin:end]


def _skip_elements(der: bytes, count: int) -> bytes:
    at = 0
    for _ in range(count):
        at = _content_range(der, at)[1]
    return der[at:]
