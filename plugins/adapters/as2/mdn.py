"""Writes and reads receipts, which AS2 calls message disposition notifications (RFC 4130, 7)."""

import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from email.utils import formatdate
from typing import Final
from uuid import uuid4

from esb_plugins.adapters.as2.cms import HASHES
from esb_plugins.adapters.as2.layers import Signed, read_digest, spell_digest
from esb_plugins.adapters.as2.mime import Entity, Unreadable, join_parts, parse_fields, quote_name
from esb_plugins.adapters.as2.options import As2Options
from msgspec import Struct

from esb import one_line

PROCESSED: Final = "processed"
NOT_AUTHENTIC: Final = "processed/error: authentication-failed"
NOT_ENCRYPTED: Final = "processed/error: insufficient-message-security"
NOT_PROCESSED: Final = "processed/error: unexpected-processing-error"
REPORT_TYPE: Final = "multipart/report"
WANTED_SIGNATURE: Final = "signed-receipt-protocol=optional, pkcs7-signature; signed-receipt-micalg=optional, sha-256"
"""With "required", a partner that cannot sign would refuse the document without saying why (RFC 4130, 7.3)."""
MAX_VERDICT_CHARS: Final = 200

_IS_PROCESSED: Final = re.compile(r"processed\s*(/\s*warning.*)?", re.IGNORECASE)
_IS_DUPLICATE: Final = re.compile(r"(?!.*file).*\bduplicate\b", re.IGNORECASE)
"""A duplicate file name may be that of another document."""
_ADVICE: Final = {
    "authentication-failed": "Compare us and them with the partner's settings, and give it the certificate of your key",
    "integrity-check-failed": "Give the partner the certificate of your key",
    "decryption-failed": "Ask the partner for its current certificate",
    "unknown-trading-|sender-equals-receiver": "Compare us and them with the partner's settings",
    "insufficient-message-security": "Compare encrypt with the partner's settings",
    "decompress?ion-failed": "Write compress = false",  # OpenAS2 2.10 has both spellings
    "unsupported mic-algorithm": "Ask the partner to allow SHA-256",
}
"""The verdicts that concern the keys and settings, and so every document, each with its cure."""
_WANTED_DIGESTS: Final = re.compile(r"signed-receipt-micalg\s*=[^,;]*,([^;]*)", re.IGNORECASE)


class Mdn(Struct, frozen=True):
    """A partner's receipt. `disposition` is its verdict, and `text` its words for people. `mic` is the digest of the
    signed bytes that the partner has got, and `digest` names the algorithm."""

    message_id: str
    disposition: str
    text: str
    mic: bytes
    digest: str

    @property
    def is_processed(self) -> bool:
        """Whether the partner has the document. That includes a warning, such as that of a duplicate."""
        return _IS_PROCESSED.fullmatch(self.disposition) is not None

    @property
    def is_duplicate(self) -> bool:
        return _IS_DUPLICATE.match(self.disposition) is not None

    @property
    def needs_mic(self) -> bool:
        """Whether the MIC must match. A partner need not open a duplicate, and then has no MIC."""
        return bool(self.mic) or not self.is_duplicate

    def refuses(self, *, is_repeat: bool) -> bool:
        """Whether the receipt is a refusal. `is_repeat`: the partner may have the document from an earlier attempt.

        A duplicate after a refused attempt is no delivery, because some products remember the IDs of failures too.
        """
        if self.is_duplicate:
            return not (is_repeat or (self.is_processed and self.mic))
        return not self.is_processed

    @property
    def advice(self) -> str:
        """The cure for a refusal that concerns every document; "" for any other receipt."""
        if self.is_processed:
            return ""
        return next((cure for verdict, cure in _ADVICE.items() if re.search(verdict, self.disposition.lower())), "")

    @property
    def summary(self) -> str:
        """The verdict of a refusal with its cure, but without the partner's words."""
        verdict = f"the receipt says {one_line(self.disposition, MAX_VERDICT_CHARS)}"
        if self.is_duplicate:
            return f"{verdict}, but no earlier attempt is known to have arrived. Ask the partner if it has the document"
        return f"{verdict}. {self.advice}".removesuffix(". ")


def compute_mic(signed: Signed, digest: str) -> bytes:
    return hashlib.new(digest, signed.content).digest()


def bare_id(message_id: str) -> str:
    """Returns a Message-ID without its angle brackets, which some products add or drop in a receipt."""
    return message_id.strip().strip("<>")


def address_headers(options: As2Options, message_id: str, now: float) -> dict[str, str]:
    """Returns the headers that each message and each receipt has."""
    return {
        "AS2-Version": "1.1",
        "AS2-From": quote_name(options.us),
        "AS2-To": quote_name(options.them),
        "Message-ID": f"<{message_id}>",
        "Date": formatdate(now, usegmt=True),
        "MIME-Version": "1.0",
    }


def new_receipt_id() -> str:
    return f"{uuid4()}@esb"


def write_report(us: str, request: Mapping[str, str], disposition: str, text: str, signed: Signed | None) -> Entity:
    """Writes the receipt for a request with these headers. It has a MIC if the signature was verified."""
    recipient = f"rfc822; {quote_name(us)}"
    fields = {
        "Reporting-UA": "esb",
        "Original-Recipient": recipient,
        "Final-Recipient": recipient,
        "Original-Message-ID": request["message-id"],
        "Disposition": f"automatic-action/MDN-sent-automatically; {disposition}",
    }
    if signed is not None:
        spelling = _choose_digest(request, signed.digest)
        mic = b64encode(compute_mic(signed, read_digest(spelling))).decode()
        fields["Received-Content-MIC"] = f"{mic}, {spelling}"
    words = Entity({"Content-Type": "text/plain; charset=us-ascii"}, text.encode("ascii", "replace") + b"\r\n")
    notification = Entity({"Content-Type": "message/disposition-notification"}, Entity(fields, b"").to_bytes())
    content_type = f"{REPORT_TYPE}; report-type=disposition-notification"
    return join_parts(content_type, [words.to_bytes(), notification.to_bytes()])


def _choose_digest(request: Mapping[str, str], of_signature: str) -> str:
    """Returns the digest for the MIC in the sender's spelling. It is that of the signature (RFC 4130, 7.4.3).

    OpenAS2 gets the digest that it asks for: it refuses a receipt with any other, and sends the document again.
    """
    listed = _WANTED_DIGESTS.search(request.get("disposition-notification-options", ""))
    spellings = [] if listed is None else [item.strip() for item in listed[1].split(",")]
    same = [item for item in spellings if read_digest(item) == of_signature]
    known = [item for item in spellings if read_digest(item) in HASHES]
    is_openas2 = request.get("user-agent", "").startswith("OpenAS2")
    return next(iter(known if is_openas2 else same), spell_digest(of_signature))


def read_report(report: Entity) -> Mdn:
    """Reads a receipt. It needs only the ID and the disposition. Raises Unreadable."""
    if report.media_type != REPORT_TYPE:
        raise Unreadable("it is no receipt")
    parts = {part.media_type: part.decode() for part in map(Entity.parse, report.parts())}
    fields = parse_fields(parts.get("message/disposition-notification", b""))
    if "original-message-id" not in fields or "disposition" not in fields:
        raise Unreadable("the receipt lacks its Original-Message-ID or its Disposition")
    encoded_mic, _, spelling = fields.get("received-content-mic", "").partition(",")
    try:
        mic = b64decode(encoded_mic)
    except ValueError as error:
        raise Unreadable("the MIC of the receipt is not base64") from error
    return Mdn(
        message_id=bare_id(fields["original-message-id"]),
        disposition=fields["disposition"].partition(";")[2].strip(),
        text=parts.get("text/plain", b"").decode("utf-8", "replace").strip(),
        mic=mic,
        digest=read_digest(spelling),
    )
