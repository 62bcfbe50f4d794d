"""The URL of a call, and the rules for what a message may put into it."""

import re
from collections.abc import Iterable
from typing import Final

from esb_plugins.adapters.http.address import parse_origin
from esb_plugins.adapters.http.client import parse_url

from esb import Context, OptionError, Rejected, SentSecrets, Unavailable, check_egress

ROOT: Final = re.compile(r"https?://[^/?#]*", re.IGNORECASE)
_VALUE: Final = re.compile(r"\{(?!secret:)")
_EMPTY_SEGMENT: Final = re.compile(r"/(?=/|$)")
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")
_DOT_SEGMENT: Final = re.compile(r"/\.\.?(?=[/?#]|$)")


def split_call(text: str) -> tuple[str, str]:
    """Splits `POST https://...` into method and URL. Raises Rejected when the filled template is something else."""
    method, space, url = text.partition(" ")
    if not space:
        raise Rejected(f'"{text[:80]}" is not a method and a URL', code="D442")
    return method, url.strip()


def check_path(url: str, template: str) -> None:
    """Raises Rejected when a value has become the segment `.` or `..`: servers read it as a step to another path."""
    if len(_DOT_SEGMENT.findall(url.partition("?")[0])) > len(_DOT_SEGMENT.findall(template)):
        raise Rejected('a value in the path of the URL is "." or ".."', code="D442").with_invalid_values(".", "..")


def check_filled(url: str, template: str) -> None:
    """Raises Rejected when a value has left a segment of the path empty. The bus checks this for targets."""
    template = _PLACEHOLDER.sub("value", template)
    if len(_EMPTY_SEGMENT.findall(url.partition("?")[0])) > len(_EMPTY_SEGMENT.findall(template.partition("?")[0])):
        raise Rejected("a value in the path of the URL is empty", code="D442")


def check_host(url: str, hosts: tuple[str, ...]) -> None:
    """Raises Rejected unless the URL's host is listed, literally or by `*.domain`: a message must not decide which
    machine inside our network is called."""
    root = ROOT.match(url)
    try:
        host = parse_origin(root[0]).host.lower() if root else ""
    except ValueError:
        host = ""
    if not is_listed(host, hosts):
        raise Rejected(f'the host "{host[:80]}" is not in `hosts`', code="D444").with_invalid_values(
            host, *host.split(".")
        )


def is_listed(host: str, hosts: Iterable[str]) -> bool:
    """Whether a host is among `hosts`, literally or by `*.domain`."""
    return any(host == name or (name.startswith("*.") and host.endswith(name[1:])) for name in map(str.lower, hosts))


def check_secret_place(url: str, option: str) -> None:
    """Raises OptionError for a secret in the host of a URL, because hosts are sent to DNS and shown in errors."""
    root = ROOT.match(url)
    if root and "{secret:" in root[0]:
        raise OptionError(option, "a secret can be in the path or the query of a URL, but not in its host")


def fixed_part(url: str) -> str:
    """Returns the beginning of a URL's template that no message changes.

    It ends before the segment or the parameter with the first value."""
    if (value := _VALUE.search(url)) is None:
        return url
    fixed = url[: value.start()]
    return fixed[: max(map(fixed.rfind, "?&" if "?" in fixed else "/")) + 1].rstrip("?&")


def with_secrets(text: str, quote: str, context: Context, sent: SentSecrets) -> str:
    """Fills the secrets into a text of the configuration that has no values of a message. Raises Unauthorized."""
    return str(context.template(text).with_secrets(sent, quote).fill({})) if "secret:" in text else text


def has_values(template: str) -> bool:
    """Whether a template has a placeholder that is not a secret."""
    return _VALUE.search(template) is not None


def check_chosen_host(url: str) -> None:
    """Raises Rejected when a message has chosen a host outside `[bus] egress`. As Unavailable, one such message would
    pause the target for all others."""
    origin = parse_url(url)[0]
    try:
        check_egress(origin.host, origin.port)
    except Unavailable as error:
        raise Rejected(str(error), code=error.code) from None
