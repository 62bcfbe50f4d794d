"""Parses and checks the headers and the query of a request. Pure functions."""

import codecs
import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from binascii import Error as NotBase64
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final
from urllib.parse import parse_qsl

from aiohttp import web
from esb_plugins.adapters.http.options import CONTROL_CHARACTER, Verify
from esb_plugins.adapters.http.serving.problems import RequestRefused

from esb import ContentType, Reply

_TIME: Final = re.compile(r"[0-9]{1,11}")


def verify_signature(
    rule: Verify, secrets: Sequence[str], headers: Mapping[str, str], body: bytes, now: float
) -> str | None:
    """Verifies webhook signatures: Standard Webhooks, GitHub, Stripe, Slack, and a plain HMAC-SHA256 in a header.
    Returns a signature that covers a time: it recognises the replay of a request without an id. Raises
    RequestRefused("A318")."""
    name = rule.header.lower()
    header = headers.get(name, "")
    if not header:
        raise RequestRefused("A318", f"the header {rule.header} is missing")
    match rule.form:
        case "standard":
            return _verify_standard(
                prefix=name.removesuffix("signature"),
                secrets=secrets,
                headers=headers,
                body=body,
                now=now,
                tolerance=rule.tolerance,
            )
        case "slack":
            timestamp = headers.get("x-slack-request-timestamp", "")
            _check_timestamp(timestamp, now, rule.tolerance)
            signed = f"v0:{timestamp}:".encode() + body
            return _match_signature((f"v0={_hex_digest(secret.encode(), signed)}" for secret in secrets), [header])
        case "stripe":
            return _verify_stripe(secrets, header, body, now, rule.tolerance)
        case "github":
            _match_signature(
                (_hex_digest(secret.encode(), body) for secret in secrets), [header.strip().removeprefix("sha256=")]
            )
            return None
        case "plain":
            signature = header.strip().removeprefix("sha256=")
            digests = [hmac.digest(secret.encode(), body, hashlib.sha256) for secret in secrets]
            _match_signature(
                (form for mac in digests for form in (mac.hex(), b64encode(mac).decode())),
                [signature, signature.lower()],
            )
            return None


def _verify_standard(
    prefix: str, secrets: Sequence[str], headers: Mapping[str, str], body: bytes, now: float, tolerance: float
) -> str:
    """Verifies `id.timestamp.body`, signed with a base64 secret. The header may have several signatures, each after
    `v1,`."""
    message_id = headers.get(f"{prefix}id", "")
    timestamp = headers.get(f"{prefix}timestamp", "")
    if not message_id:
        raise RequestRefused("A318", f"the header {prefix}id is missing")
    _check_timestamp(timestamp, now, tolerance)
    signed = f"{message_id}.{timestamp}.".encode() + body
    signatures = [part[3:] for part in headers[f"{prefix}signature"].split(" ") if part.startswith("v1,")]
    digests = (hmac.digest(_decode_secret(secret), signed, hashlib.sha256) for secret in secrets)
    return _match_signature((b64encode(mac).decode() for mac in digests), signatures)


def _decode_secret(secret: str) -> bytes:
    """Returns the key of a secret of Standard Webhooks. A secret that is not base64 is the key itself."""
    try:
        return b64decode(secret.removeprefix("whsec_"), validate=True)
    except NotBase64:
        return secret.encode()


def _verify_stripe(secrets: Sequence[str], header: str, body: bytes, now: float, tolerance: float) -> str:
    """Verifies `t=...,v1=...`, which signs time and body."""
    parts = [part.strip().partition("=") for part in header.split(",")]
    timestamp = next((value for name, _, value in parts if name == "t"), "")
    signatures = [value for name, _, value in parts if name == "v1"]
    _check_timestamp(timestamp, now, tolerance)
    signed = f"{timestamp}.".encode() + body
    return _match_signature((_hex_digest(secret.encode(), signed) for secret in secrets), signatures)


def _hex_digest(secret: bytes, signed: bytes) -> str:
    return hmac.digest(secret, signed, hashlib.sha256).hex()


def _check_timestamp(timestamp: str, now: float, tolerance: float) -> None:
    """Raises RequestRefused unless a signed time is within `tolerance` seconds of now."""
    if not _TIME.fullmatch(timestamp):
        raise RequestRefused("A318", "the signed time is missing or is no number")
    if abs(now - int(timestamp)) > tolerance:
        raise RequestRefused(
            "A318", "the signed time is too old" if int(timestamp) < now else "the signed time is in the future"
        )


def _match_signature(expected: Iterable[str], received: Sequence[str]) -> str:
    """Returns the digest that matches a received signature. Compares all of them, each in constant time."""
    matched = ""
    for digest in expected:
        for signature in received:
            if hmac.compare_digest(digest.encode(), signature.encode("utf-8", "replace")):
                matched = digest
    if not matched:
        raise RequestRefused("A318", "the signature does not belong to this body")
    return matched


def lowercase_headers(request: web.BaseRequest) -> dict[str, str]:
    """Returns the headers with names in lower case. Repeated ones are joined; values that are not UTF-8 are decoded as
    Latin-1."""
    headers: dict[str, str] = {}
    for name, value in request.headers.items():
        key = name.lower()
        if not value.isascii():
            value = _decode_header(value)
        headers[key] = f"{headers[key]}, {value}" if key in headers else value
    return headers


def _decode_header(value: str) -> str:
    """Returns a value that is valid UTF-8 as it is, and decodes any other as Latin-1."""
    try:
        value.encode()
    except UnicodeEncodeError:
        return value.encode("utf-8", "surrogateescape").decode("latin-1")
    return value


def parse_query(text: str, errors: str = "strict") -> dict[str, Any]:
    """Parses the query. A field that occurs several times becomes a list. Raises RequestRefused."""
    if not text:
        return {}
    fields: dict[str, Any] = {}
    try:
        for name, value in parse_qsl(text, keep_blank_values=True, errors=errors, max_num_fields=1000):
            earlier = fields.get(name)
            fields[name] = value if earlier is None else [*(earlier if isinstance(earlier, list) else [earlier]), value]
    except ValueError as error:
        raise RequestRefused("A316", "the query is not UTF-8, or has over 1000 fields") from error
    return fields


def idempotency_key(request: web.BaseRequest, headers: Mapping[str, str]) -> str | None:
    """Returns the Idempotency-Key header, without the quotes that its draft standard requires. Raises RequestRefused
    for an invalid key and for two headers, which would be joined to a different key."""
    header = headers.get("idempotency-key")
    if header is None:
        return None
    if len(request.headers.getall("Idempotency-Key")) > 1:
        raise RequestRefused("A316", "a request may have only one Idempotency-Key")
    key = header.strip()
    if len(key) > 1 and key[0] == key[-1] == '"':
        key = key[1:-1]
    if not key or len(key) > 255:
        raise RequestRefused("A316", "an Idempotency-Key must have 1 to 255 characters")
    return key


def check_charset(media: ContentType, wanted: str | None) -> None:
    """Raises RequestRefused when a charset is unknown, or another one than the route reads."""
    if not media.encoding:
        raise RequestRefused("A315", "the Content-Type's charset is unknown")
    if wanted is not None and media.encoding not in (codecs.lookup(wanted).name, "ascii"):
        raise RequestRefused("A315", f"this route reads {wanted}")


def check_transfer_coding(headers: Mapping[str, str]) -> None:
    """Raises RequestRefused for another coding than `chunked`, which the server would leave in the body."""
    if "transfer-encoding" in headers and headers["transfer-encoding"].strip().lower() != "chunked":
        raise RequestRefused(
            "A322", "only the Transfer-Encoding chunked is read. Send a packed body with Content-Encoding"
        )


def is_writable(reply: Reply) -> bool:
    """Whether a reply is valid for HTTP: it has a final status, and no control character in a header."""
    headers = "".join((reply.media_type, *reply.headers, *reply.headers.values()))
    return 200 <= reply.status <= 599 and not CONTROL_CHARACTER.search(headers)
