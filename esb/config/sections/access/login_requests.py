"""Reads and checks the requests of the kinds `login` and `oauth2` of `[auth.NAME]`."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl

from msgspec.structs import replace

from esb.config.policies.logins import RESPONSE_VARIABLES, LoginCall, TokenRequest
from esb.config.sections.option_values import leaves
from esb.config.specs.access import AuthSpec
from esb.config.specs.components import Place
from esb.config.toml import structs
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.secret_references import REFERENCE
from esb.plugin.option_types import Duration

Fault = tuple[str, str, str]
"""The key, what is wrong, and what would be right."""

REQUEST_KEYS: Final[Mapping[str, tuple[str, ...]]] = frozendict(
    login=LoginCall.__struct_fields__,
    oauth2=TokenRequest.__struct_fields__,
)
_FILLED_KEYS: Final = ("send", "query", "fields")
"""The keys with templates that the response to a login call fills."""
MAPPING_KEYS: Final = ("headers", "json", "form", *_FILLED_KEYS, "claims")
_SENT_KEYS: Final = ("login", *MAPPING_KEYS, "body", "audience", "resource", "key_id")
"""The keys in whose texts `secret:NAME` is replaced."""
_SECRET_FIELD: Final = re.compile(r"(?:password|passwd|pwd|secret|api[-_]?key|token|authorization)$", re.IGNORECASE)
_CALL: Final = re.compile(r"(GET|HEAD|POST|PUT) +https?://[^/?#@\s]+(?:[/?][\S ]*)?")
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_RESERVED_HEADERS: Final = ("host", "content-length", "transfer-encoding", "connection")
_THUMBPRINT: Final = re.compile(r"[0-9A-Fa-f]{40}|[0-9A-Fa-f]{64}")
_BASE_KINDS: Final = ("basic", "bearer", "header", "oauth2")


def with_request(
    spec: AuthSpec, content: Mapping[str, Any], secrets: Mapping[str, str], diagnostics: Diagnostics
) -> AuthSpec:
    """Reads the request by which a `login` or `oauth2` gets its token, and returns the spec with it as `call` or
    `token_request`. Reports its faults.
    """
    faults: list[Fault] = []
    call = _convert(content, LoginCall, spec.place, diagnostics) if spec.kind == "login" else None
    if call is not None:
        spec = replace(spec, call=call)
        faults = [*_faults_of_call(spec, call), *_faults_of_headers(headers=call.headers, send=call.send)]
        _check_expressions(call, spec.place, diagnostics)
    request = _convert(content, TokenRequest, spec.place, diagnostics) if spec.kind == "oauth2" else None
    if request is not None:
        spec = replace(spec, token_request=request)
        faults = [*_faults_of_token_request(spec, request), *_faults_of_headers(headers=request.headers)]
        _check_expressions(LoginCall(refused=request.refused), spec.place, diagnostics)
    if spec.kind in REQUEST_KEYS:
        _check_secrets(content, secrets, spec.place, diagnostics)
    for key, fault, hint in faults:
        diagnostics.add((*spec.place, key), "E520", f"{message_prefix(spec.place)}{fault}", hint)
    return spec


def with_base(spec: AuthSpec, logins: Mapping[str, AuthSpec], diagnostics: Diagnostics) -> AuthSpec:
    """Returns a login call with the other login that its `auth` names as its `base`, so that a change of that one is a
    change of both. Reports a login that cannot serve as one.
    """
    name = spec.call.auth
    place = (*spec.place, "auth")
    if name is None or not diagnostics.check_defined(name, logins, place, "auth", "E209"):
        return spec
    if logins[name].kind not in _BASE_KINDS:
        message = f"{message_prefix(place)}[auth.{name}] has {logins[name].kind}, and cannot be used for a login call"
        diagnostics.add(place, "E520", message, "name a login with basic, bearer, header or oauth2")
    elif logins[name].token_request.refused is not None:
        message = f"{message_prefix(place)}refused of [auth.{name}] has no effect in a login call"
        diagnostics.add(place, "E520", message, f"move refused to [auth.{spec.name}]")
    else:
        return replace(spec, base=logins[name])
    return spec


def _convert[R: (LoginCall, TokenRequest)](
    content: Mapping[str, Any], kind: type[R], place: Place, diagnostics: Diagnostics
) -> R | None:
    own = {key: value for key, value in content.items() if key in kind.__struct_fields__}
    return structs.convert(own, kind, place, diagnostics)


def _faults_of_call(spec: AuthSpec, call: LoginCall) -> Iterator[Fault]:
    found = _CALL.fullmatch(spec.value)
    bodies = [key for key in ("json", "form", "body") if getattr(call, key) is not None]
    if found is None:
        yield "login", "login is not a method and a URL without a user", 'write login = "POST https://..."'
    elif bodies and found[1] in ("GET", "HEAD"):
        yield bodies[0], f"a {found[1]} has no body", "write POST, or put the fields into the URL"
    if len(bodies) > 1:
        yield bodies[1], f"the login call has both {bodies[0]} and {bodies[1]}", "keep one of them"
    if call.body is not None and "content-type" not in map(str.lower, call.headers):
        yield "body", "the body has no type", 'add headers = { Content-Type = "text/xml" }'
    if (spec.user is None) != (spec.password is None):
        yield "login", "user and password go together", "write both for a Basic login. Put other fields in json or form"
    for path in call.fields:
        if "" in path.split("."):
            yield "fields", f'"{path}" is not the path of a field', 'write "login.session"'
    if not (call.send or call.query or call.fields or call.cookies):
        yield "cookies", "nothing of the response is used", 'add send = { Authorization = "Bearer {body.token}" }'
    if call.lifetime is not None and "{" not in call.lifetime:
        try:
            if Duration.parse(call.lifetime) <= 0:
                yield "lifetime", "the lifetime is zero", 'write for example "30m"'
        except ValueError as error:
            yield "lifetime", str(error), 'a value of the response is written as "{body.expires_in}"'


def _faults_of_token_request(spec: AuthSpec, request: TokenRequest) -> Iterator[Fault]:
    if request.private_key is None:
        for key in ("grant", "key_id", "thumbprint", "algorithm", "claims"):
            if getattr(request, key):
                yield key, f"{key} is for a signed assertion", 'add private_key = "secret:NAME"'
    elif spec.secret is not None and request.grant is None:
        yield "secret", "the client has both secret and private_key", 'keep one, or add grant = "jwt-bearer"'
    grants = {"refresh_token": spec.refresh_token, "authorize": request.authorize, "grant": request.grant}
    given = [key for key, value in (grants | {"form": request.form.get("grant_type")}).items() if value]
    if len(given) > 1:
        yield given[1], f"both {given[0]} and {given[1]} say how the token is granted", "keep one of them"
    if request.thumbprint is not None and not _THUMBPRINT.fullmatch(request.thumbprint.replace(":", "")):
        yield "thumbprint", "the thumbprint is not that of SHA-1 or SHA-256", "write its 40 or 64 hexadecimal digits"
    if request.authorize is not None and not request.authorize.startswith(("https://", "http://")):
        yield "authorize", "authorize is not a URL", 'write authorize = "https://..."'


def _faults_of_headers(**by_key: Mapping[str, str]) -> Iterator[Fault]:
    for key, headers in by_key.items():
        for name in headers:
            if name.lower() in _RESERVED_HEADERS or not _HEADER_NAME.fullmatch(name):
                yield key, f'"{name}" is not a header that a login may set', ""


def _check_expressions(call: LoginCall, place: Place, diagnostics: Diagnostics) -> None:
    environment = Environment(variables=RESPONSE_VARIABLES)
    texts: dict[Place, str | None] = {("ok",): call.ok, ("refused",): call.refused, ("lifetime",): call.lifetime}
    for filled in _FILLED_KEYS:
        texts |= {(filled, name): REFERENCE.sub("", text) for name, text in getattr(call, filled).items()}
    for key, text in texts.items():
        try:
            if text is not None:
                (environment.compile if key[0] in ("ok", "refused") else environment.compile_template)(text)
        except ExpressionProblems as problems:
            for found in problems.findings:
                message = f"{message_prefix(place)}{found.message}"
                diagnostics.add((*place, *key), found.code, message, found.hint, offset=found.offset)


def _check_secrets(
    content: Mapping[str, Any], secrets: Mapping[str, str], place: Place, diagnostics: Diagnostics
) -> None:
    """Reports a `secret:NAME` that is not declared, and a literal value in a field that is named like a secret."""
    for at, text in leaves({key: content[key] for key in _SENT_KEYS if key in content}, place):
        if not isinstance(text, str):
            continue
        for found in REFERENCE.finditer(text):
            diagnostics.check_defined(found[1] or found[2], secrets, at, "secret", "E213", offset=found.start())
        fields = parse_qsl(text.partition("?")[2]) if at == (*place, "login") else [(str(at[-1]), text)]
        for name, value in fields:
            is_literal = not REFERENCE.search(value) and not (at[len(place)] in _FILLED_KEYS and "{" in value)
            if _SECRET_FIELD.search(name) and is_literal and value.lower() not in ("", "fetch"):
                hint = f'write "secret:NAME" as the value of {name}, and declare NAME under [secrets]'
                diagnostics.add(at, "E172", f"{message_prefix(place)}the configuration contains a secret", hint)
