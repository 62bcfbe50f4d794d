"""The options of the source and the target `soap`, and their checks."""

import re
from collections.abc import Iterator
from pathlib import PurePath
from typing import Final, Literal
from urllib.parse import quote

from esb_plugins.adapters.http.address import split_url
from esb_plugins.adapters.http.body_secrets import check_fields
from esb_plugins.adapters.http.call_url import check_secret_place, has_values
from esb_plugins.adapters.http.outcome import OutcomeClass
from esb_plugins.adapters.http.serving.router import Pattern, parse_pattern
from esb_plugins.adapters.http.target_options import HttpTarget
from esb_plugins.adapters.http.target_options import check_options as check_http_options
from esb_plugins.adapters.soap.envelope import local_name
from esb_plugins.formats.xml.parser import Element, Parser
from msgspec import Struct

from esb import (
    DecodeError,
    Duration,
    Expression,
    HeaderTemplate,
    HtmlTemplate,
    OptionError,
    Secret,
    Size,
    Tls,
    UrlTemplate,
)

VersionName = Literal["1.1", "1.2"]
_OWN_HEADERS: Final = ("content-type", "soapaction")
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")
_SECRET_NAME: Final = re.compile(r"(password|passwd|pwd|secret|api[_-]?key)$", re.IGNORECASE)

FaultClass = Literal[OutcomeClass, "not found"]


class Login(Struct, frozen=True, forbid_unknown_fields=True):
    """A UsernameToken. With `digest` a hash is sent in place of the password. `nonce` adds a Nonce and a time to a
    password as text. `timestamp` adds a Timestamp beside the token; it is as the WSDL says, unless it is given."""

    user: str
    password: Secret
    digest: bool = False
    nonce: bool = False
    timestamp: bool | None = None


class Sign(Struct, frozen=True, forbid_unknown_fields=True):
    """Our certificate and its key (RSA or EC), as PEM files. `password` opens an encrypted key."""

    cert: str
    key: str
    password: Secret | None = None
    hash: Literal["sha256", "sha384", "sha512", "sha1"] = "sha256"


class SoapOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of both sides. `soap` is the WSDL; `port` and `version` choose among its bindings. `mtom` names the
    elements that are sent as attachments. `trust` has the certificates of which one must have signed what is received.
    `tolerance` is the largest age of a time in a security header. Without `check` a body need not fit its schema."""

    soap: str
    port: str | None = None
    version: VersionName | None = None
    url: str | None = None
    mtom: tuple[str, ...] = ()
    sign: Sign | None = None
    trust: tuple[str, ...] = ()
    allow_sha1: bool = False
    tolerance: Duration = Duration(300)
    check: bool = True


class SoapTarget(SoapOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the target `soap`.

    `url` replaces the address in the WSDL. `faults` gives a fault its meaning, by its text, detail or code.
    `addressing` is as the WSDL says, unless it is given. `blocks` are header blocks for each request, and
    `secrets` fills their elements and attributes by name, and with `body.` those of the request by their path.
    `pass_blocks` names the blocks that are passed on in both directions.
    With `envelope` the reply is an envelope with the header blocks of the response.
    """

    operation: str
    addressing: bool | None = None
    login: Login | None = None
    faults: dict[str, FaultClass] = {}
    headers: dict[str, HeaderTemplate] = {}
    tls: Tls | None = None
    proxy: str | None = None
    proxy_login: Secret | None = None
    connect: Duration = Duration(10)
    max_reply: Size = Size(10_000_000)
    ok: Expression | None = None
    later: Expression | None = None
    reason: Expression | None = None
    classes: dict[str, OutcomeClass] = {}
    auth_status: tuple[int, ...] = (401,)
    cookies: bool | str = False
    blocks: tuple[HtmlTemplate, ...] = ()
    secrets: dict[str, Secret] = {}
    pass_blocks: tuple[str, ...] | None = None
    envelope: bool = False
    redirects: bool = False
    hosts: tuple[str, ...] = ()
    pass_headers: list[str] = []

    @property
    def body_secrets(self) -> dict[str, Secret]:
        return {name: reference for name, reference in self.secrets.items() if name.startswith("body.")}

    def http_options(self, url: str, headers: dict[str, HeaderTemplate]) -> HttpTarget:
        """The options of the HTTP target that carries the envelopes, with more headers."""
        tls = self.tls or Tls()
        return HttpTarget(
            http=UrlTemplate(f"POST {url}"),
            headers=self.headers | headers,
            ca=tls.ca,
            cert=tls.cert,
            key=tls.key,
            proxy=self.proxy,
            proxy_login=self.proxy_login,
            connect=self.connect,
            max_reply=self.max_reply,
            classes=self.classes,
            cookies=self.cookies,
            redirects=self.redirects,
            hosts=self.hosts,
            pass_headers=self.pass_headers,
            response_headers=[],
        )


class SoapSource(SoapOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the source `soap`.

    Without `operation` the route takes all operations that no other route of the path names. `url` is the address
    that the served WSDL gives. `users` has the password of each user of a UsernameToken. `responses` are files with
    fixed responses. A caller needs all `scopes`.
    """

    operation: str | None = None
    path: str | None = None
    listener: str = "default"
    users: dict[str, Secret] = {}
    responses: tuple[str, ...] = ()
    scopes: tuple[str, ...] = ()

    @property
    def served_path(self) -> str:
        """The URL path that the source serves: `path`, or else the name of the WSDL without its extension."""
        return self.path or f"/{quote(PurePath(self.soap).stem)}"

    @property
    def pattern(self) -> Pattern:
        return parse_pattern(f"GET,POST {self.served_path}")


def check_url(url: str) -> None:
    """Raises OptionError for a service address that cannot be called, or that has values of the message."""
    check_secret_place(url, "url")
    try:
        split_url(url)
    except ValueError as error:
        raise OptionError("url", f"the address of the service: {error}", 'write url = "https://..."') from error
    if has_values(url):
        raise OptionError("url", "the address of the service cannot have values of the message")


def _check_common(options: SoapOptions) -> None:
    if "://" in options.soap:
        raise OptionError("soap", "a WSDL is never fetched", 'save it, and write soap = "contracts/service.wsdl"')
    if options.url is not None:
        check_url(options.url)


def check_target(options: SoapTarget) -> None:
    """Raises OptionError for invalid options, without reading the WSDL."""
    _check_common(options)
    if options.tls is not None:
        options.tls.check(listens=False)
        if options.tls.server_name is not None:
            raise OptionError("tls", "server_name is not supported over HTTP", "write that name in url")
    for name in options.headers:
        if name.lower() in _OWN_HEADERS:
            raise OptionError("headers", f'"{name}" is made from the WSDL', "remove it")
    blocks = _sample_blocks(options)
    check_fields(options.body_secrets)
    for name in options.secrets:
        if name not in options.body_secrets and not any(secret_places(block, name) for block in blocks):
            hint = f"write blocks = ['<Login xmlns=\"...\"><{name.lstrip('@')}/></Login>'], or a path: body.Order.Key"
            raise OptionError("secrets", f'no block of the option blocks has "{name}"', hint)
    check_http_options(options.http_options(options.url or "http://localhost", {}))


def target_warnings(options: SoapTarget) -> Iterator[OptionError]:
    """Warns of a password in the text of a block."""
    for block in _sample_blocks(options):
        for item in block.iter():
            values = [(local_name(item.tag), item.text), *((f"@{local_name(key)}", text) for key, text in item.items())]
            for name, text in values:
                if _SECRET_NAME.search(name) and (text or "").strip() and name not in options.secrets:
                    message = f"{name} looks like a secret, and everybody who can read the configuration sees it"
                    hint = f'leave it empty, and write secrets = {{ "{name}" = "secret:NAME" }}'
                    yield OptionError("blocks", message, hint, code="W326")


def _sample_blocks(options: SoapTarget) -> list[Element]:
    """Parses the header blocks of the option `blocks`, with their placeholders removed. Raises OptionError unless each
    is XML.
    """
    blocks = []
    for number, template in enumerate(options.blocks, 1):
        text = str(template)
        count = 1
        while count:
            text, count = _PLACEHOLDER.subn("", text)
        try:
            blocks.append(Parser().parse(text.encode()))
        except DecodeError as error:
            raise OptionError("blocks", f"block {number} is {error}", "write one element for each block") from error
    return blocks


def secret_places(block: Element, name: str) -> list[tuple[Element, str]]:
    """Finds the places in a header block that a key of `secrets` names, as pairs of an element and an attribute.

    The attribute is "" unless the key begins with `@`.
    """
    if name.startswith("@"):
        return [(item, key) for item in block.iter() for key in item.attrib if local_name(key) == name[1:]]
    return [(item, "") for item in block.iter() if local_name(item.tag) == name]


def secret_blocks(options: SoapTarget) -> frozenset[str]:
    """Returns the tags of the SOAP header blocks in the option `blocks` into which a secret is filled."""
    blocks = _sample_blocks(options)
    return frozenset(block.tag for block in blocks if any(secret_places(block, name) for name in options.secrets))


def check_source(options: SoapSource) -> None:
    """Raises OptionError for invalid options, without reading the WSDL."""
    _check_common(options)
    path = options.served_path
    if not path.startswith("/") or any(letter in "{}?#" or letter.isspace() for letter in path):
        raise OptionError("path", f'"{path}" is not a fixed path', 'write path = "/services/orders"')
