"""The one rule for connections to another machine without TLS. Components declare their `Remote`s, and this decides."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, get_args

from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.order_gaps import written_keys
from esb.config.lint.remotes import ContextOf, list_components, list_section_remotes, remotes_of
from esb.config.model import Config
from esb.config.passed_logins import listed_headers
from esb.config.sections.option_values import leaves
from esb.config.sections.tables.lookups import LookupOptions
from esb.config.specs.components import ComponentSpec, Place
from esb.config.specs.targets import TargetSpec
from esb.config.toml.answers import waiver_answer
from esb.config.toml.diagnostics import message_prefix
from esb.config.toml.structs import fields_of
from esb.errors import Answer, Problem, build_problem
from esb.expressions.secret_references import REFERENCE
from esb.groups import first_of_each
from esb.network.addresses import is_loopback
from esb.network.tls import Tls
from esb.plugin.declarations.remote import Remote
from esb.plugin.option_types import Secret
from esb.plugin.registry import Registry
from esb.redaction import LOGIN_HEADERS

_PLAIN_URL: Final = re.compile(r"(?:\S+ +)?(http|amqp|mqtt|stomp|ftp|ws)://(.+)", re.IGNORECASE)
"""A URL whose scheme gets TLS by an s. It may follow a method."""
_VARIABLE_PORT: Final = re.compile(r":\{[^{}]*\}(?=/|$)")
_UNSENT_SECRETS: Final = frozenset({"tls", "proxy_login"})
"""The options whose secrets only open the connection."""
_BROKER: Final = ("bus", "broker")
_TRUSTED: Final = "nobody else can read this network"
_OWN_CA: Final = ('tls = { ca = "tls/ca.pem" }', "your own CA has signed it")


class Link(Struct, frozen=True):
    """A connection that the configuration names. `place` is that of its address, `section` has the keys beside it, and
    `spec` is None for the bus's own sections.
    """

    place: Place
    section: Mapping[str, Any]
    remote: Remote
    spec: ComponentSpec | None = None

    @property
    def plain_url(self) -> re.Match[str] | None:
        """The scheme and the rest of the address, if that is a URL without TLS."""
        return _PLAIN_URL.fullmatch(str(self.section.get(str(self.place[-1]))).strip())

    @property
    def is_plain(self) -> bool:
        """Whether it may go to another machine without TLS."""
        url = self.plain_url
        host = self.remote.host or (Remote.of_url(f"//{_VARIABLE_PORT.sub('', url[2])}").host if url else "")
        return not (self.remote.is_encrypted or is_loopback(host))

    @property
    def exposes_messages(self) -> bool:
        """Whether others on the way can read the messages."""
        return self.is_plain and not self.remote.hides_messages

    @property
    def tls_key(self) -> str:
        """The key that accepts the lack of TLS if it is false."""
        return "broker_tls" if self.place == _BROKER else "tls"

    @property
    def is_trusted(self) -> bool:
        """Whether a line says that the network is trusted. For mail, the line that turns TLS off says so too."""
        return any(self.section.get(key) is False for key in (self.tls_key, "starttls"))


def links_of(config: Config, spec: ComponentSpec, context_of: ContextOf) -> list[Link]:
    """Returns the connections of a component. A plugin that declares none is judged by the URL beside its key."""
    component = spec.component
    section = written_keys(config, spec.place)
    remotes = remotes_of(spec, context_of)
    is_undeclared = component.calls is None and not component.trusted
    url = _PLAIN_URL.fullmatch(str(spec.main_value)) if is_undeclared else None
    if url:
        remotes = [Remote.of_url(f"{url[1]}://{url[2]}")]
    return [Link((*spec.place, remote.option or component.name), section, remote, spec) for remote in remotes]


def list_links(config: Config, registry: Registry, context_of: ContextOf) -> Iterator[Link]:
    """Yields the connections of all components, and of the bus's own sections."""
    for spec in list_components(config, registry):
        yield from links_of(config, spec, context_of)
    for place, remote in list_section_remotes(config):
        section = written_keys(config, place[:-1])
        if place == _BROKER:  # the command line may have replaced it
            section = {**section, "broker": config.bus.broker}
        if remote.host:
            yield Link(place, section, remote)


def find_plain_logins(config: Config, registry: Registry, context_of: ContextOf) -> list[Problem]:
    """Returns a blocking finding for each login that goes to another machine without TLS, unless a line accepts it."""
    plain = (link for link in list_links(config, registry, context_of) if link.is_plain and not link.is_trusted)
    exposed = (link for link in plain if _sends_login(config, link))
    return [_report(config, link, context_of) for link in first_of_each(exposed, lambda link: link.place)]


def _sends_login(config: Config, link: Link) -> bool:
    """Whether a token or a password travels through the connection."""
    if link.remote.option == "proxy" or link.place[-1] == "proxy":
        return "proxy_login" in link.section
    if link.spec is None:
        return _section_sends_login(config, link)
    spec = link.spec
    if link.remote.login == "always" or (isinstance(spec, TargetSpec) and listed_headers(spec) & LOGIN_HEADERS):
        return True
    unsent = _UNSENT_SECRETS.union(spec.component.private_keys)
    values = [value for path, value in leaves(spec.options) if path[0] not in unsent]
    if any(_names_secret(config, value) for value in values if not isinstance(value, Secret)):
        return True
    auth = config.auth.get(str(link.section.get("auth")))
    sends_auth = auth is not None and not auth.checks_callers and auth.kind != "ntlm"  # NTLM only proves its password
    return link.remote.login == "secrets" and (sends_auth or any(isinstance(value, Secret) for value in values))


def _names_secret(config: Config, value: Any) -> bool:
    """Whether a text gets a secret filled in. Without braces that needs a declared name."""
    return any(found["braced"] or found["bare"] in config.secrets for found in REFERENCE.finditer(str(value)))


def _section_sends_login(config: Config, link: Link) -> bool:
    """Whether a section of the bus logs in. A provider of logins always counts: whoever poses as it can forge them."""
    if link.place == _BROKER:
        return config.bus.broker_password is not None or "@" in config.bus.broker
    if link.place[0] == "auth":
        return True
    return any(REFERENCE.search(str(value)) for path, value in leaves(dict(link.section)) if path[0] != "proxy")


def _report(config: Config, link: Link, context_of: ContextOf) -> Problem:
    server = link.remote.host or "the server"
    message = f"{message_prefix(link.place)}{server} is reached without TLS, so others can read the login or pose as it"
    secure = _list_tls_answers(link, context_of)
    accepting = (f"{link.tls_key} = false", f"beside the address, if {_TRUSTED}")
    if link.tls_key in link.section:  # it has the certificates for the server behind a proxy
        accepting = waiver_answer("W615", link.place, f"if {_TRUSTED}")
    instruction = "write one of these" if secure else "give it an address with TLS, or add"
    return config.locate(link.place, build_problem("W615", message, instruction, answers=[*secure, accepting]))


def _list_tls_answers(link: Link, context_of: ContextOf) -> list[Answer]:
    """Returns the texts that turn TLS on for a connection."""
    if url := link.plain_url:
        return [(f"{url[1].lower()}s://", f"in place of {url[1]}://, with the server's port for TLS")]
    if link.spec is not None and not _is_secured_by_option(link.spec, context_of):
        return []
    options = LookupOptions if link.spec is None else link.spec.component.options
    declared = next(field.type for field in fields_of(options) if field.name == "tls")
    types = {declared, *get_args(declared)}
    answers = [("tls = true" if bool in types else "tls = {}", "the system trusts the server's certificate")]
    return [*answers, _OWN_CA] if Tls in types else answers


def _is_secured_by_option(spec: ComponentSpec, context_of: ContextOf) -> bool:
    """Whether the option `tls` alone encrypts the connections of a component."""
    if "tls" not in spec.options.__struct_fields__:
        return False
    secured = replace(spec, options=replace(spec.options, tls=Tls()))
    return all(remote.is_encrypted for remote in remotes_of(secured, context_of))
