"""The options of the source and the target `soap`, and their checks."""

from __future__ import annotations

from pathlib import PurePath
from typing import Final, Literal
from urllib.parse import quote

from esb_plugins.adapters.http.address import split_url
from esb_plugins.adapters.http.outcome import OutcomeClass
from esb_plugins.adapters.http.router import Pattern, parse_pattern
from esb_plugins.adapters.http.target import HttpTarget
from esb_plugins.adapters.http.target import check_options as check_http_options
from msgspec import Struct

from esb import Duration, HeaderTemplate, OptionError, Secret, Size, Tls, UrlTemplate

VersionName = Literal["1.1", "1.2"]
_OWN_HEADERS: Final = ("content-type", "soapaction")


class Login(Struct, frozen=True, forbid_unknown_fields=True):
    """A UsernameToken. With `digest` a hash is sent in place of the password."""

    user: str
    password: Secret
    digest: bool = False


class Sign(Struct, frozen=True, forbid_unknown_fields=True):
    """Our certificate and its key (RSA or EC), as PEM files. `password` opens an encrypted key."""

    cert: str
    key: str
    password: Secret | None = None
    hash: Literal["sha256", "sha384", "sha512", "sha1"] = "sha256"


class SoapOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of both sides. `soap` is the WSDL; `port` and `version` choose among its bindings. `mtom` names the
    elements that are sent as attachments. `trust` has the certificates of which one must have signed what is received.
    `tolerance` is the largest age of a time in a security header."""

    soap: str
    port: str | None = None
    version: VersionName | None = None
    url: str | None = None
    mtom: tuple[str, ...] = ()
    sign: Sign | None = None
    trust: tuple[str, ...] = ()
    allow_sha1: bool = False
    tolerance: Duration = Duration(300)


class SoapTarget(SoapOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`url` replaces the address in the WSDL. `faults` gives a fault its meaning, by the name of its detail or its
    code. `addressing` is as the WSDL says, unless it is given."""

    operation: str
    addressing: bool | None = None
    login: Login | None = None
    faults: dict[str, OutcomeClass] = {}
    headers: dict[str, HeaderTemplate] = {}
    tls: Tls | None = None
    proxy: str | None = None
    proxy_login: Secret | None = None
    connect: Duration = Duration(10)
    max_reply: Size = Size(10_000_000)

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
        )


class SoapSource(SoapOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Without `operation` the route takes all operations that no other route of the path names. `url` is the address
    that the served WSDL gives. `users` has the password of each user of a UsernameToken. `responses` are files with
    fixed responses."""

    operation: str | None = None
    path: str | None = None
    listener: str = "default"
    users: dict[str, Secret] = {}
    responses: tuple[str, ...] = ()

    @property
    def served_path(self) -> str:
        """`path`, or the name of the WSDL without its extension."""
        return self.path or f"/{quote(PurePath(self.soap).stem)}"

    @property
    def pattern(self) -> Pattern:
        return parse_pattern(f"GET,POST {self.served_path}")


def check_url(url: str) -> None:
    """Raises OptionError for an address that cannot be called."""
    try:
        split_url(url)
    except ValueError as error:
        raise OptionError("url", f"the address of the service: {error}", 'write url = "https://..."') from error
    if "{" in url:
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
    check_http_options(options.http_options(options.url or "http://localhost", {}))


def check_source(options: SoapSource) -> None:
    """Raises OptionError for invalid options, without reading the WSDL."""
    _check_common(options)
    path = options.served_path
    if not path.startswith("/") or any(letter in "{}?#" or letter.isspace() for letter in path):
        raise OptionError("path", f'"{path}" is not a fixed path', 'write path = "/services/orders"')
