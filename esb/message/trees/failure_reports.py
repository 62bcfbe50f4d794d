"""Recognises a response with a success status that itself tells of a failure. Pure functions.

They need no earlier document of the partner, so they also judge its first one.
"""

import re
from codecs import BOM_UTF8
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final
lazy from xml.etree.ElementTree import ParseError, fromstring

import msgspec

from esb.errors import DecodeError
from esb.message.xml.xml_doctype import split_doctype

ReadsField = Callable[[str], bool]
"""Returns whether the reader of a response looks at the field of this name."""

MAX_REPORT_BYTES: Final = 64_000
"""A larger response is a result. It is not parsed, because that would hold up the event loop."""
MAX_PROTOCOL_ERROR_BYTES: Final = 1_000_000
"""The limit for the error of a standard, which may come with a stack trace or with a part of the result."""
_MAX_XML_DEPTH: Final = 8
_MAX_FIELDS: Final = 100
"""An object with more fields has data as its names."""
_FAILED_ITEMS: Final = "it reports failed items. For a batch, each tells them from the others"
_PROBLEM_TYPES: Final = ("application/problem+json", "application/problem+xml")
_PROBLEM_TAG: Final = "{urn:ietf:rfc:7807}problem"
_SOAP_NAMESPACES: Final = ("{http://schemas.xmlsoap.org/soap/envelope/}", "{http://www.w3.org/2003/05/soap-envelope}")

# These patterns match the names of fields in lower case, without `_` and `-`.
_VERDICT: Final = re.compile(r"(?:is|was)?(?:success(?:ful)?|succeeded|ok)")
_ERROR: Final = re.compile(r"(?:is|has)?errors?|err(?:or)?(?:code|messages?|msg)")
_STATUS: Final = re.compile(r"(?:http)?status(?:code)?")
_EXPLANATION: Final = re.compile(r"(?:error)?(?:messages?|msg|description|details?|reason|text)")
_ABOUT_REQUEST: Final = re.compile(
    r"(?:error)?(?:code|type|uri)|title|instance|time(?:stamp)?|path|(?:request|trace|correlation)id|meta|extensions"
)
_WRAPPER: Final = re.compile(r".*(?:response|result|return)|d")

_NO_ERROR: Final = re.compile(r"0*|200|false|null|none|no|ok|success|no errors?", re.IGNORECASE)
_GOOD_STATUS: Final = re.compile(r"ok|success|20[0-4]", re.IGNORECASE)
_FAILED_REQUEST: Final = re.compile(r"[45]\d\d|error|fail(?:ed|ure)?", re.IGNORECASE)
_FAILED_VERDICT: Final = re.compile(
    rb'(?<!\\)"(?:(?:is_?)?(?:success|ok)"\s*:\s*false|errors"\s*:\s*true)|[<:](?:is_?)?(?:success|ok)>\s*false',
    re.IGNORECASE,
)
"""A verdict at any depth. A `status` does not count, because it may be a field of the stored record."""
_MAY_FAIL_IN_XML: Final = re.compile(rb"fault|err|problem|fail|false|status", re.IGNORECASE)
_SCRIPT_FILE: Final = re.compile(rb"<script[^<>]*\bsrc\s*=", re.IGNORECASE)
_INVISIBLE: Final = re.compile(
    rb"<(script|style|title|noscript)\b.*?(?:</\1\s*>|\Z)|<!--.*?(?:-->|\Z)|<[^<>]*>", re.IGNORECASE | re.DOTALL
)
_OUTAGE_WORDS: Final = re.compile(
    rb"(?:down for|closed for|under|undergoing|scheduled|planned) maintenance|maintenance mode|wartungsarbeiten"
    rb"|(?:service|temporarily|currently) unavailable|back (?:soon|shortly)|bad gateway|welcome to nginx"
    rb"|<(?:title|h1|body)[^>]*>\s*(?:maintenance|wartung|error|access denied|request rejected|log ?in|sign ?in)\s*<",
    re.IGNORECASE,
)
_PASSWORD_FIELD: Final = re.compile(rb"""<input[^<>]*\btype\s*=\s*["']?password""", re.IGNORECASE)
_FAILED_STATUS: Final = re.compile(r"(?:http/[\d.]+ )?[45]\d\d(?: .*)?|error|failed|failure|rejected", re.IGNORECASE)
_FAILED_XML_STATUS: Final = re.compile(rb"status>\s*(?:HTTP/[\d.]+ )?[45]\d\d\b", re.IGNORECASE)
"""A status of WebDAV (RFC 4918, 14.28)."""


def judge_first_page(page: bytes, *, is_unread: bool) -> str:
    """Says why a partner's first web page is no answer to the request, or returns "".

    A page that a route reads may have a form for a login beside its content, or its content in a script.
    """
    if _OUTAGE_WORDS.search(page) or (is_unread and _PASSWORD_FIELD.search(page)):
        return "it is a web page about an outage or a login"
    if is_unread and _SCRIPT_FILE.search(page) and not _INVISIBLE.sub(b"", page.removeprefix(BOM_UTF8)).strip():
        return "it is the empty page of a web application"
    return ""


def judge_report(
    status: int, body: bytes, media_type: str = "", *, is_batch: bool = False, reads_field: ReadsField | None = None
) -> str:
    """Says why a response reports that its request has failed, wholly or in part, or returns "".

    A reader that looks at a field which tells of the failure (`reads_field`) decides by itself.
    """
    if status == HTTPStatus.MULTI_STATUS and reads_field is None:
        has_failed_item = _FAILED_XML_STATUS.search(body) or _has_failed_item(_parse_json(body))
        if has_failed_item:
            return _FAILED_ITEMS
    names = _find_failure(_parse(body))
    if media_type.lower().startswith(_PROBLEM_TYPES):
        names = [*names, "title", "detail"]
    if names:
        return "" if reads_field and any(map(reads_field, names)) else "it is a report of an error"
    return _FAILED_ITEMS if is_batch and _FAILED_VERDICT.search(body) else ""


def reports_errors(page: Any) -> bool:
    """Whether a page of a list has a field `error` or `errors` that names one. Its items may then be incomplete."""
    fields = page.items() if isinstance(page, Mapping) else ()
    return any(str(name).lower() in ("error", "errors") and _is_error(value) for name, value in fields)


def _find_failure(tree: Any) -> Sequence[str]:
    """Returns the names of the fields that tell of a failure, at the top of a response or in its wrappers."""
    if isinstance(tree, list):  # JSON-RPC and GraphQL answer a list of calls with a list
        return next(filter(None, map(_find_protocol_error, tree)), ())
    while isinstance(tree, dict) and 0 < len(tree) <= _MAX_FIELDS:
        names = _find_protocol_error(tree) or _find_failed_fields(tree)
        if names or len(tree) > 1:
            return names
        [(name, content)] = tree.items()
        tree = content if _WRAPPER.fullmatch(_plain(name)) else None
    return ()


def _find_protocol_error(fields: Any) -> Sequence[str]:
    """Returns the name of the error in a response of JSON-RPC or GraphQL, or of a fault of SOAP or XML-RPC."""
    if not isinstance(fields, dict):
        return ()
    if fields.get("error") and ("jsonrpc" in fields or _is_first_json_rpc(fields)):
        return ["error"]
    if fields.keys() <= {"data", "errors", "extensions"} and _is_error(fields.get("errors")):
        return ["errors"]
    return list(fields) if fields.keys() in ({"Fault"}, {"fault"}) and any(fields.values()) else ()


def _is_first_json_rpc(fields: Mapping[str, Any]) -> bool:
    """Whether an object with an `error` has the form of JSON-RPC 1.0. Some servers leave out its empty `result`."""
    if fields.keys() == {"id", "error"}:
        return isinstance(fields["error"], dict | list) and _is_error(fields["error"])
    return fields.keys() == {"id", "result", "error"} and fields["result"] is None


def _find_failed_fields(fields: Mapping[str, Any]) -> Sequence[str]:
    """Returns the names of the verdicts, errors and statuses by which an object says that its request has failed.

    A verdict decides alone. An error or a status may also be a field of the stored record that the response repeats.
    """
    plain = {name: _plain(name) for name in fields}
    verdicts = {name: _to_truth(fields[name]) for name in fields if _VERDICT.fullmatch(plain[name])}
    errors = [name for name in fields if _ERROR.fullmatch(plain[name]) and _is_error(fields[name])]
    statuses = {name: str(fields[name]) for name in fields if _STATUS.fullmatch(plain[name])}
    failed = [name for name, text in statuses.items() if _FAILED_REQUEST.fullmatch(text)]
    if False in verdicts.values():
        return [*verdicts, *errors, *failed]
    if not (errors or failed) or True in verdicts.values() or any(map(_GOOD_STATUS.fullmatch, statuses.values())):
        return ()
    others = {plain[name] for name in fields if fields[name] and name not in errors and name not in statuses}
    content = {name for name in others if not _EXPLANATION.fullmatch(name) and not _ABOUT_REQUEST.fullmatch(name)}
    if failed:
        content.discard("data")  # JSend explains a failure there
    is_explained = bool(errors) and any(map(_EXPLANATION.fullmatch, others))
    is_record = "id" in content and len(content) > 1
    is_report = not content or (is_explained and not is_record)
    return [*errors, *failed] if is_report else ()


def _plain(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")


def _to_truth(value: Any) -> bool | None:
    """Returns the truth of a boolean or of its spelling, and None for any other value."""
    return {"true": True, "false": False}.get(str(value).lower()) if isinstance(value, bool | str) else None


def _is_error(value: Any) -> bool:
    """Whether the value of an error field says more than that there is none, as `0`, `"OK"` and `{"code": 0}` do."""
    parts = value.values() if isinstance(value, dict) else [value]
    return any(part and not _NO_ERROR.fullmatch(str(part)) for part in parts)


def _has_failed_item(tree: Any) -> bool:
    """Whether any object in a tree has the status or the errors of a failure."""
    unseen = [tree]
    while unseen:
        value = unseen.pop()
        if isinstance(value, list):
            unseen += value
        elif isinstance(value, dict):
            if any(_means_failure(name, field) for name, field in value.items()):
                return True
            unseen += value.values()
    return False


def _means_failure(name: str, value: Any) -> bool:
    plain = _plain(name)
    if _VERDICT.fullmatch(plain):
        return _to_truth(value) is False
    if _ERROR.fullmatch(plain) or plain in ("failed", "failures"):
        return _is_error(value)
    return _STATUS.fullmatch(plain) is not None and _FAILED_STATUS.fullmatch(str(value)) is not None


def _parse(body: bytes) -> Any:
    """Returns the tree of a body in JSON or XML, or None."""
    if len(body) > MAX_PROTOCOL_ERROR_BYTES:
        return None
    if len(body) > MAX_REPORT_BYTES and b'"error' not in body and b"Fault>" not in body:
        return None
    content = body.removeprefix(BOM_UTF8).lstrip()
    if content.startswith(b"<"):
        return _parse_xml(content) if _MAY_FAIL_IN_XML.search(content) else None
    return _parse_json(content) if content.startswith((b"{", b"[")) else None


def _parse_json(body: bytes) -> Any:
    """Returns the tree of a body, or None if it is not JSON. Only names and verdicts matter, so any charset will do."""
    try:
        return msgspec.json.decode(body.decode("utf-8-sig", "replace"))
    except msgspec.DecodeError, RecursionError:
        return None


def _parse_xml(body: bytes) -> Any:
    """Returns the fields of an XML response as JSON would have them, or None if it is not well-formed.

    The root element, or the content of a SOAP envelope, is only a wrapper unless it is an error itself.
    """
    try:
        root = fromstring(split_doctype(body)[1].decode(errors="replace"))
    except ParseError, DecodeError:
        return None
    for namespace in _SOAP_NAMESPACES:
        root = next(root.iterfind(f"{namespace}Body/*"), root)
    name = _local_name(root.tag)
    fields = _to_fields(root, _MAX_XML_DEPTH)
    if root.tag == _PROBLEM_TAG:
        return {"error": fields}
    return {name: fields} if name == "Fault" or _ERROR.fullmatch(_plain(name)) or isinstance(fields, str) else fields


def _to_fields(element: Any, depth: int) -> dict[str, Any] | str:
    """Returns the attributes and children of an element by their local names, or its text if it has no children."""
    text = (element.text or "").strip()
    if depth == 0 or (text and len(element) == 0):
        return text
    attributes = {name: value for name, value in element.items() if not name.startswith("{")}
    children = {_local_name(child.tag): _to_fields(child, depth - 1) for child in element[: _MAX_FIELDS + 1]}
    return attributes | children


def _local_name(tag: str) -> str:
    return tag.rpartition("}")[2]
