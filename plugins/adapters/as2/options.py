"""The options of the source and the target `as2`, and their check."""

import re
from typing import Final

from esb_plugins.adapters.http.address import split_url
from esb_plugins.adapters.http.serving.router import Pattern, parse_pattern
from esb_plugins.adapters.http.target_options import HttpTarget
from esb_plugins.adapters.http.target_options import check_options as check_http_options
from msgspec import Struct
from msgspec.structs import force_setattr

from esb import NameTemplate, OptionError, Secret, Size, UrlTemplate

_AS2_NAME: Final = re.compile(r"[ -~]{1,128}")
"""RFC 4130, 6.2."""
_CERTIFICATE_FILE: Final = re.compile(r"[^\n]*\.(?:pem|crt|cer|der)", re.IGNORECASE)


class As2Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of both sides.

    `as2` is the partner's URL. `us` and `them` are the AS2 names. `key` is our private key with its certificate, and
    `certificate` is the partner's. Of several, esb receives with any and sends with the first.
    """

    as2: str
    us: str
    them: str
    key: str | list[Secret]
    certificate: str | list[str]
    encrypt: bool = True
    legacy: bool = False
    ca: str | None = None
    proxy: str | None = None
    proxy_login: Secret | None = None

    def __post_init__(self) -> None:
        """Gives a single key its type, which msgspec cannot have in a union."""
        if isinstance(self.key, str):
            force_setattr(self, "key", Secret(self.key))

    @property
    def keys(self) -> list[Secret]:
        return self.key if isinstance(self.key, list) else [Secret(self.key)]

    @property
    def certificates(self) -> dict[str, str]:
        """The partner's certificates as they are written, by their place in the options. An empty one, as from an empty
        cell, is left out."""
        if isinstance(self.certificate, list):
            written = {f"certificate.{index}": text for index, text in enumerate(self.certificate)}
        else:
            written = {"certificate": self.certificate}
        return {place: text.strip() for place, text in written.items() if text.strip()}

    @property
    def certificate_files(self) -> list[str]:
        return [text for text in self.certificates.values() if _CERTIFICATE_FILE.fullmatch(text)]

    @property
    def http_options(self) -> HttpTarget:
        """The options of the HTTP client that reaches the partner."""
        call = UrlTemplate(f"POST {self.as2}")
        return HttpTarget(http=call, ca=self.ca, proxy=self.proxy, proxy_login=self.proxy_login)


class As2Target(As2Options, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the target `as2`.

    `mdn` says how the receipt comes: "sync" in the response, "async" by a request to our source, or by a request to
    this URL. `name` is the file name that the partner sees.
    """

    name: NameTemplate | None = None
    compress: bool = False
    mdn: str = "sync"


class As2Source(As2Options, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the source `as2`. The sources of all partners can have the same `path`."""

    path: str = "/as2"
    listener: str = "default"
    max_body: Size = Size(50_000_000)

    @property
    def pattern(self) -> Pattern:
        return parse_pattern(f"POST {self.path}")


def check_target(options: As2Target) -> None:
    """Raises OptionError for invalid options, without reading a key."""
    _check_common(options)
    if options.name is not None and "/" in re.sub(r"\{.*\}", "", options.name):
        raise OptionError("name", "the name of an AS2 document cannot have a folder", "write only the file name")
    if options.mdn not in ("sync", "async"):
        _check_url("mdn", options.mdn, 'write "sync", "async", or the URL at which the partner reaches your source')


def check_source(options: As2Source) -> None:
    """Raises OptionError for invalid options, without reading a key."""
    _check_common(options)
    if not re.fullmatch(r"/[^{}?#\s]*", options.path):
        raise OptionError("path", f'"{options.path}" is not a fixed path', 'write path = "/as2"')


def _check_common(options: As2Options) -> None:
    _check_url("as2", options.as2, 'write the URL of the partner: "https://as2.example.org/as2"')
    for option, name in (("us", options.us), ("them", options.them)):
        if not _AS2_NAME.fullmatch(name) or name != name.strip():
            raise OptionError(option, f'"{name}" is no AS2 name', "write 1 to 128 characters of ASCII")
    if not options.keys or not options.keys[0].startswith("secret:"):
        raise OptionError("key", "the key must be a secret", 'write key = "secret:NAME", and declare it in [secrets]')
    if not options.certificates:
        raise OptionError("certificate", "the partner's certificate is missing", 'write "certificates/NAME.pem"')
    check_http_options(options.http_options)


def _check_url(option: str, url: str, hint: str) -> None:
    if "{" in url:
        raise OptionError(option, "the URL cannot have values of the message", hint)
    try:
        split_url(url)
    except ValueError as error:
        raise OptionError(option, f'"{url}": {error}', hint) from error
