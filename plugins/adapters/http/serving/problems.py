"""Error responses: problem+json (RFC 9457) with the error codes of esb, and without internal details."""

import math
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from aiohttp import web

from esb import Busy, Closing, Conflict, Invalid, MessageError, OverLimit, Problem, StoreError

_json: Final = msgspec.json.Encoder().encode
PROBLEM_MEDIA_TYPE: Final = "application/problem+json"
RETRY_AFTER_S: Final = 5

TITLES: Final[Mapping[str, tuple[int, str]]] = {
    "A310": (404, "no route has this path"),
    "A311": (405, "this path has other methods"),
    "A312": (401, "no valid key"),
    "A313": (413, "the body is over the limit"),
    "A314": (431, "the headers are over the limit"),
    "A315": (415, "not in this encoding"),
    "A316": (400, "not a well-formed request"),
    "A317": (408, "the request came too slowly"),
    "A318": (401, "the signature is not valid"),
    "A319": (500, "an error of the bus, not of the request"),
    "A320": (503, "too many connections"),
    "A321": (417, "this expectation cannot be met"),
    "A322": (501, "this Transfer-Encoding is not supported"),
    "A323": (403, "no such partner"),
    "A610": (403, "the caller lacks a scope"),
    "A611": (429, "too many refused logins"),
}
"""Status and title of each code with which a listener refuses a request."""
_CHALLENGES: Final = frozendict({"A312": "Bearer", "A318": "Signature"})
"""Each 401 names a way to authenticate (RFC 9110, 15.5.2)."""


def build_problem(
    code: str, status: int, title: str, detail: str = "", errors: tuple[Problem, ...] = (), **more: Any
) -> bytes:
    """Returns the body of an error response. `more` are further fields for it."""
    fields: dict[str, Any] = {"type": f"urn:esb:{code}", "title": title, "status": status, "code": code, **more}
    if detail and detail != title:
        fields["detail"] = detail
    if errors:
        fields["errors"] = [_describe_finding(error) for error in errors]
    return _json(fields)


def _describe_finding(error: Problem) -> dict[str, Any]:
    """Returns an entry of the list `errors`, without empty fields."""
    fields = {
        "code": error.code,
        "message": error.message,
        "path": error.place or None,
        "hint": error.hint or None,
        "line": error.line,
    }
    return {name: value for name, value in fields.items() if value is not None}


class RequestRefused(Exception):
    """The listener refuses a request before it is submitted. `code` is a key of TITLES."""

    def __init__(self, code: str, detail: str = "", *, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(detail or TITLES[code][1])
        self.code = code
        self.detail = detail
        self.headers = dict(headers or {})
        if code in _CHALLENGES:
            self.headers.setdefault("WWW-Authenticate", _CHALLENGES[code])

    def response(self) -> web.Response:
        status, title = TITLES[self.code]
        return build_response(
            status, build_problem(self.code, status, title, self.detail), PROBLEM_MEDIA_TYPE, self.headers
        )


class BodyBroken(Invalid):
    """The streamed body fails while `accept` reads it. Nothing is stored."""

    def __init__(self, refused: RequestRefused) -> None:
        status, title = TITLES[refused.code]
        super().__init__(refused.detail or title, code=refused.code, status=status)
        self.refused = refused


def build_response(status: int, body: bytes, media: str, headers: Mapping[str, str] | None = None) -> web.Response:
    """Returns a response whose Server header does not reveal the HTTP library."""
    own_headers = {"Content-Type": media, "Server": "esb"} if media else {"Server": "esb"}
    if headers and "server" in headers:  # the response of a backend
        del own_headers["Server"]
    return web.Response(status=status, body=body, headers={**own_headers, **(headers or {})})


def error_response(error: Exception, *, has_key: bool = False) -> web.Response:
    """Returns the response for an error that `accept` raised. A 5xx asks the sender to send the message again.

    `has_key` says that the request has an Idempotency-Key. A conflict is then a 422, because its sender would take a
    409 for "in progress", and repeat the request."""
    match error:
        case BodyBroken():
            return error.refused.response()
        case Conflict():
            status = 422 if has_key else 409
            title = "this key was used before with another payload"
            code = error.code
        case Invalid():
            status = error.status
            title = "the message is refused"
            code = error.code
        case MessageError():
            status = 422
            title = "the message is refused"
            code = error.code
        case Busy():
            retry_after = str(max(1, math.ceil(error.retry_after)))
            status, title = (
                (429, "too many requests") if isinstance(error, OverLimit) else (503, "cannot take more now")
            )
            body = build_problem(error.code, status, title, str(error))
            return build_response(status, body, PROBLEM_MEDIA_TYPE, {"Retry-After": retry_after})
        case Closing():
            body = build_problem(error.code, 503, "the bus or this route takes nothing now")
            return build_response(503, body, PROBLEM_MEDIA_TYPE, {"Retry-After": str(RETRY_AFTER_S)})
        case StoreError():
            body = build_problem(error.code, 503, "cannot store now; nothing is promised")
            return build_response(503, body, PROBLEM_MEDIA_TYPE, {"Retry-After": str(RETRY_AFTER_S)})
        case _:
            return RequestRefused("A319").response()
    return build_response(
        status, build_problem(code, status, title, detail=str(error), errors=error.errors), PROBLEM_MEDIA_TYPE
    )


def raw_response(code: str) -> bytes:
    """Returns a complete response as bytes, for a connection on which no request can be parsed any more."""
    status, title = TITLES[code]
    body = build_problem(code, status, title)
    head = f"HTTP/1.1 {status} {title}\r\nServer: esb\r\nContent-Type: {PROBLEM_MEDIA_TYPE}\r\n"
    return f"{head}Content-Length: {len(body)}\r\nConnection: close\r\n\r\n".encode() + body
