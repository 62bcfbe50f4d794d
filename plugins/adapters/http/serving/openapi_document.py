"""Builds the OpenAPI document of a listener. It contains the routes to which the caller may send."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from esb_plugins.adapters.http.options import HttpSource
from esb_plugins.adapters.http.serving.login import Login
from esb_plugins.adapters.http.serving.router import Pattern, Shape
from esb_plugins.formats.form.writer import MULTIPART, URLENCODED

from esb import AcceptedFormat, ContentType, Context, Version

OPENAPI_PATH: Final = "/openapi.json"
_BODILESS: Final = frozenset({"GET", "HEAD"})
_PROBLEM: Final = "urn.esb.problem"
_STORED: Final = "urn.esb.stored"
_TEXT: Final = {"type": "string"}
_SCHEMAS: Final[Mapping[str, Any]] = {
    _PROBLEM: {
        "type": "object",
        "description": "Problem details (RFC 9457). `errors` lists each error with the path of its field",
        "required": ["type", "title", "status", "code"],
        "properties": {
            **dict.fromkeys(("type", "title", "code", "detail"), _TEXT),
            "status": {"type": "integer"},
            "errors": {
                "type": "array",
                "items": {"type": "object", "properties": dict.fromkeys(("code", "message", "path", "hint"), _TEXT)},
            },
        },
    },
    _STORED: {
        "type": "object",
        "required": ["id"],
        "properties": {"id": _TEXT, "duplicate": {"type": "boolean"}, "state": _TEXT},
    },
}
_PROBLEM_CONTENT: Final = {"application/problem+json": {"schema": {"$ref": f"#/components/schemas/{_PROBLEM}"}}}
_RESPONSES: Final[Mapping[str, Any]] = {
    "2XX": {
        "description": "The message is accepted and stored",
        "content": {"application/json": {"schema": {"$ref": f"#/components/schemas/{_STORED}"}}},
    },
    "4XX": {"description": "The request is refused. Correct it before you send it again", "content": _PROBLEM_CONTENT},
    "5XX": {"description": "The message may not have been stored. Send it again", "content": _PROBLEM_CONTENT},
}
_TARGET_RESPONSES: Final[Mapping[str, Any]] = {
    "default": {"description": "The response of the receiving system, or an error (RFC 9457)"}
}
_IDEMPOTENCY_KEY: Final = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": "A request that repeats a key creates no second message, and gets the first response",
    "schema": {"type": "string", "minLength": 1, "maxLength": 255},
}


def _describe_header(about: str, kind: str = "string", **schema: Any) -> dict[str, Any]:
    return {"description": about, "schema": {"type": kind, **schema}}


_LIMIT_HEADERS: Final = {
    "RateLimit": _describe_header(
        "For each limit: `r` messages remain, and the limit resets in `t` seconds. With `r=0`, wait `t` seconds"
    ),
}
_RETRY_AFTER: Final = {"Retry-After": _describe_header("The seconds to wait", "integer")}
_END_HEADERS: Final = {
    "Deprecation": _describe_header("RFC 9745: the time from which this version should not be used"),
    "Sunset": _describe_header("RFC 8594: the last moment at which this version is accepted"),
}


def with_login(
    operation: Mapping[str, Any], schemes: Mapping[str, Any], scopes: Sequence[str], problem: Mapping[str, Any]
) -> dict[str, Any]:
    """Returns the operation with its ways to log in, and with the responses to a refused login.

    The login of a plugin has no scheme, and is only named in words."""
    responses = {**operation["responses"], "401": {"description": "No valid login", "content": problem}}
    responses["429"] = {
        "description": "Too many refused logins: send it again after `Retry-After`",
        "headers": _RETRY_AFTER,
        "content": problem,
    }
    if scopes:
        responses["403"] = {"description": "The caller lacks a scope", "content": problem}
    security = {"security": [{name: list(scopes)} for name in schemes]} if schemes else {}
    needs = f" with the scopes {', '.join(f'`{scope}`' for scope in scopes)}" if scopes else ""
    return {**operation, **security, "description": f"It needs a login{needs}.", "responses": responses}


def with_terms(operation: Mapping[str, Any], accepted: AcceptedFormat, problem: Mapping[str, Any]) -> dict[str, Any]:
    """Adds a route's rate limits and deprecated versions to its OpenAPI operation, and returns that.

    `problem` is the content of a refusal.
    """
    headers: dict[str, Any] = {}
    responses = dict(operation["responses"])
    sentences = []
    extra_fields = {}
    if accepted.limit_policies:
        policy = ", ".join(accepted.limit_policies)
        headers |= {"RateLimit-Policy": _describe_header("For each limit: `q` messages in `w` seconds", const=policy)}
        headers |= _LIMIT_HEADERS
        sentences.append(f"Each caller may send `q` messages in `w` seconds: `{policy}`.")
        logins = ", or too many refused logins" if "429" in responses else ""
        responses["429"] = {
            "description": f"Over the limit or the quota{logins}: send it again after `Retry-After`",
            "headers": _RETRY_AFTER,
            "content": problem,
        }
    deprecated_versions = [
        item for item in (accepted.version, *accepted.versions) if item is not None and item.deprecated
    ]
    if deprecated_versions:
        headers |= _END_HEADERS
        sentences += map(_describe_end, deprecated_versions)
    if accepted.version is not None:
        extra_fields["deprecated"] = True
        if accepted.version.sunset is not None:
            responses["410"] = {"description": "This version has ended", "content": problem}
    if not headers:
        return dict(operation)
    responses = {code: {**item, "headers": {**headers, **item.get("headers", {})}} for code, item in responses.items()}
    description = " ".join(filter(None, [operation.get("description"), *sentences]))
    return {**operation, **extra_fields, "description": description, "responses": responses}


def _describe_end(version: Version) -> str:
    """Returns the sentence that says when a version is deprecated and when it ends."""
    until = "" if version.sunset is None else f", and accepted until {version.sunset}"
    subject = f"A body of {version.name}" if version.name else "This operation"
    return f"{subject} is deprecated from {version.deprecated} on{until}."


@dataclass(eq=False, repr=False)
class RouteDescription:
    """Describes one route for the OpenAPI document.

    It reveals nothing that a sender would not learn by sending: not the name, the owner or the targets of the route."""

    _options: HttpSource
    pattern: Pattern
    _context: Context
    login: Login

    @property
    def is_shown(self) -> bool:
        """Whether its callers see the route. One that requires a signature is never shown: a GET cannot be signed."""
        return self._options.verify is None

    def schemas(self) -> Mapping[str, Any]:
        return self._context.accepted_format().schemas

    def security_schemes(self) -> Mapping[str, Any]:
        """Returns the ways to log in, by name."""
        auth = self._context.auth
        return {} if auth is None else dict(auth.security_schemes())

    def operation(self, method: str, parameters: list[dict[str, Any]], path: str) -> dict[str, Any]:
        """Returns the OpenAPI operation of one method: its parameters, body and responses."""
        name = "_".join(part for part in path.replace("{", "").replace("}", "").split("/") if part)
        operation: dict[str, Any] = {
            "operationId": f"{method.lower()}_{name}".rstrip("_"),
            "parameters": [*parameters, _IDEMPOTENCY_KEY],
            "responses": _TARGET_RESPONSES if self._context.accepted_format().answered else _RESPONSES,
        }
        if method not in _BODILESS:
            operation["requestBody"] = self._describe_body()
        if self._context.auth is not None:
            operation = with_login(operation, self.security_schemes(), self._options.scopes, _PROBLEM_CONTENT)
        return with_terms(operation, self._context.accepted_format(), _PROBLEM_CONTENT)

    def _describe_body(self) -> dict[str, Any]:
        """Returns the `requestBody` of the route, with a schema for each media type that it takes."""
        accepted = self._context.accepted_format()
        media = ContentType.parse(accepted.media_type).name or "*/*"
        description = {"description": f"Must conform to the contract {accepted.contract}"} if accepted.contract else {}
        names = {None: (media,), "fields": (URLENCODED, MULTIPART), "file": (media, MULTIPART)}[self._options.form]
        schemas = {name: {"schema": {} if name == MULTIPART else accepted.schema} for name in names}
        return {**description, "required": bool(accepted.media_type), "content": schemas}


def build_document(descriptions: Iterable[RouteDescription]) -> dict[str, Any]:
    """Returns the document (OpenAPI 3.1). Paths that differ only in parameter names are merged under the first
    names."""
    paths: dict[Shape, tuple[str, dict[str, Any]]] = {}
    schemas: dict[str, Any] = {}
    schemes: dict[str, Any] = {}
    for description in descriptions:
        pattern = description.pattern
        parts = [*pattern.segments, (pattern.rest,)] if pattern.rest else pattern.segments
        named_path = "/" + "/".join(part if isinstance(part, str) else f"{{{part[0]}}}" for part in parts)
        path, methods = paths.setdefault(description.pattern.shape, (named_path, {}))
        names = [part[1:-1] for part in path.split("/") if part.startswith("{")]
        parameters = [_describe_parameter(name) for name in names]
        for method in description.pattern.methods:
            methods[method.lower()] = description.operation(method, parameters, path)
        schemas |= description.schemas()
        schemes |= description.security_schemes()
    return {
        "openapi": "3.1.0",
        "info": {"title": "Message API", "version": "1"},
        "paths": dict(paths.values()),
        "components": {"schemas": {**schemas, **_SCHEMAS}, "securitySchemes": schemes},
    }


def _describe_parameter(name: str) -> dict[str, Any]:
    return {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
