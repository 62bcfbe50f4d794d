"""The rules for a request that belongs to its caller, because it only reads or is passed on. Pure functions."""

import hashlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from hashlib import sha256
from itertools import chain
from typing import Any, Final, Literal

from esb.errors import Problem, Rejected
from esb.message.exchange import Exchange
from esb.message.message import REQUEST_HEADER
from esb.redaction import one_line

CALLER_HEADER: Final = "esb-caller-waits"
"""Marks such a request, also in the routes behind its own and on other nodes. No sender can set it."""
ONLY_READS: Final = "reads"
"""Its value for a request that only reads."""

LoginOwner = Literal["caller", "bus", ""]
"""The owner of the login that a target checks; "" if its configuration does not say so."""

_IDEMPOTENT_METHODS: Final = ("GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE")
_RETRY_STATUSES: Final = (408, 425, 429, 503)
_STATUSES_OF_SETTINGS: Final = (405, 406, 415)
"""The method and the media types come from the configuration."""
_CODES_OF_VALUES: Final = ("D442", "D444", "D447", "D448")
"""No request can be made of a value, or it is not found."""
_UNREADABLE_VALUE: Final = "M259"
_OF_ONE_ATTEMPT: Final = re.compile(
    r"(?:esb|cf(?!-access)|x-b3|x-envoy|x-datadog|amz-sdk)-.*|host|via|forwarded|b3|baggage|idempotency-key"
    r"|x-forwarded-(?:for|port|server)|x-real-(?:ip|port)"
    r"|.*\b(?:(?:request|correlation|span)-?id|trace\w*|retry|attempt|date|time\w*|start|nonce|signature)\b.*"
)
"""Headers that clients and proxies write anew for a repeat. Others of proxies name the user, as X-Forwarded-User."""


def is_callers_fault(kind: str, exchange: Exchange | None, owner: LoginOwner) -> bool:
    """Whether a failed delivery of the error class `kind` is the fault of the waiting caller's input.

    A permanent failure is. A refused login is too, if the target got the caller's login or esb has sent none.
    """
    if kind == "auth" and exchange is not None and exchange.status:
        return owner == "caller" or not (owner or exchange.logins or exchange.secrets is not None)
    return kind == "permanent"


def refuses_value(error: BaseException, exchange: Exchange | None, *, passes_headers: bool) -> bool:
    """Whether a target has refused a request because of a value that the caller can correct.

    An unusable response is no such refusal. Nor is the demand for a login from a target that gets no header of the
    caller.
    """
    if not isinstance(error, Rejected):
        return passes_headers
    if error.is_about_values or error.invalid_values or error.answer_type or error.code in _CODES_OF_VALUES:
        return True
    status = 0 if exchange is None else exchange.status or 0
    return 400 <= status < 500 and status not in _STATUSES_OF_SETTINGS


def digest_value(value: str) -> str:
    """Returns the digest by which a refused value is stored and compared. A target may trim it, or change its case."""
    return hashlib.sha256(value.strip().casefold().encode(errors="surrogatepass")).hexdigest()[:16]


def name_invalid_input(
    source: Mapping[str, Any],
    headers: Mapping[str, str],
    refused: Collection[str],
    errors: Sequence[Problem],
    body: Any = None,
) -> str:
    """Names the part of a request whose value a target has `refused`, or an expression could not convert.

    `refused` has the digests of the values. Returns "" if the caller has not sent that value, which then comes from the
    configuration or from another system.
    """
    unreadable = [error.message for error in errors if error.code == _UNREADABLE_VALUE]
    for name, value in chain(_fields(body, "the body"), _inputs(source, headers)):
        spelling = f'"{one_line(value)}"' if value else "an empty string"
        if digest_value(value) in refused or any(spelling in message for message in unreadable):
            return name
    return ""


def _fields(tree: Any, name: str) -> Iterator[tuple[str, str]]:
    """Yields each single value of a body, with the name of its field."""
    if isinstance(tree, Mapping):
        for key, value in tree.items():
            yield from _fields(value, f"the field {key!s:.80}")
    elif isinstance(tree, list):
        for item in tree:
            yield from _fields(item, name)
    elif tree is not None:
        yield name, str(tree)


def _inputs(source: Mapping[str, Any], headers: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yields each value that a caller has sent without a body, with the name of its place."""
    places = {"path parameter": source.get("path"), "query parameter": source.get("query"), "header": headers}
    for kind, fields in places.items():
        if not isinstance(fields, Mapping):
            continue
        for name, given in fields.items():
            items = given if isinstance(given, list) else ()
            for value in (given, *items):
                yield f"the {kind} {name}", str(value)


def is_idempotent(headers: Mapping[str, str]) -> bool:
    """Whether the method of a request that is passed on allows a repeat (RFC 9110, 9.2.2)."""
    return headers.get(REQUEST_HEADER, "").partition(" ")[0] in _IDEMPOTENT_METHODS


def asks_for_retry(status: int, headers: Mapping[str, str]) -> bool:
    """Whether a response says that the request should come again. After any other 5xx the work may have been done."""
    return status in _RETRY_STATUSES or (status >= 400 and "retry-after" in headers)


def key_of_caller(key: str, headers: Mapping[str, str], passed: Sequence[str]) -> str:
    """Returns an idempotency key, extended by a hash of the headers that match the patterns in `passed`.

    A backend may know its callers by these headers, so one caller must not get the saved response of another.
    """
    own = sorted(
        (name, value)
        for name, value in headers.items()
        if any(fnmatchcase(name, pattern) for pattern in passed) and not _OF_ONE_ATTEMPT.fullmatch(name)
    )
    return f"{key} {sha256(ascii([key, own]).encode()).hexdigest()[:32]}" if own else key
