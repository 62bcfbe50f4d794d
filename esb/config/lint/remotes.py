"""Lists the systems that a configuration calls, and compares them with `[bus] egress`."""

import hashlib
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.lint.order_gaps import written_keys
from esb.config.lint.trial_open import distinct_steps
from esb.config.model import Config
from esb.config.policies.alerts import PAGERDUTY_URL
from esb.config.sections.option_values import leaves
from esb.config.sections.tables.lookups import list_lookup_databases
from esb.config.specs.components import ComponentSpec, Place, StepSpec
from esb.config.toml.diagnostics import message_prefix
from esb.errors import ConfigError, Problem
from esb.expressions.secret_references import REFERENCE
from esb.network.egress import Egress
from esb.plugin.context import Context
from esb.plugin.declarations.remote import Remote
from esb.plugin.option_types import decode_option
from esb.plugin.registry import Registry

ContextOf = Callable[[ComponentSpec, str], Context]

_URL_KEYS: Final = frozendict(
    auth=("oauth2", "login", "jwks", "introspection", "ldap", "oidc"),
    bus=("otlp",),
    notify=("webhook", "url", "smtp", "proxy"),
)
"""The keys of the bus's own sections whose values are URLs that it calls."""
_LOGIN_OPTIONS: Final = frozenset({"password", "tls", "ca", "cert", "key", "host_key"})


def remotes_of(spec: ComponentSpec, context_of: ContextOf) -> list[Remote]:
    """The systems that a component declares; none when its options are invalid, which is reported elsewhere."""
    if spec.component.calls is not None:
        with suppress(ConfigError, ValueError):
            return list(spec.component.calls(spec.options, context_of(spec, ".".join(map(str, spec.place[:2])))))
    return []


def find_unlisted_hosts(config: Config, registry: Registry, context_of: ContextOf) -> list[Problem]:
    """An error for each host that the configuration names and `[bus] egress` does not allow."""
    if config.bus.egress is None:
        return []
    egress = Egress(config.bus.egress)
    problems = []
    named = [
        ((*spec.place, remote.option or spec.component.name), remote)
        for spec in list_components(config, registry)
        for remote in remotes_of(spec, context_of)
    ]
    for place, remote in (*named, *list_section_remotes(config)):
        if remote.host and not egress.allows(remote.host, remote.port):
            message = f"{message_prefix(place)}{remote} is not in [bus] egress"
            problems.append(config.locate(place, Problem("E680", message, f'add "{remote}" there, or correct it')))
    return problems


def list_secret_names(values: object) -> set[str]:
    """The secrets that the texts of a section or of options name."""
    texts = [value for _, value in leaves(values, all_fields=True) if isinstance(value, str) and "secret:" in value]
    return {braced or bare for text in texts for braced, bare in REFERENCE.findall(text)}


class LoginUse(Struct, frozen=True):
    """A login or a secret that a section gives to a server. `kind` is "auth" or "secrets"."""

    place: Place
    kind: str
    name: str
    server: str
    address: str
    """The server. If that is not known before the connection, a hash of the settings that may decide it."""
    logins: tuple[str, ...] = ()
    """The names of the `[auth.NAME]` that the section uses."""


def list_login_uses(config: Config, registry: Registry, context_of: ContextOf) -> Iterator[LoginUse]:
    """Yields each use of a login or a secret for another system."""
    logins = config.raw_values.get("auth", {})
    for spec in list_components(config, registry):
        auth = getattr(spec, "auth", None)
        own_logins: tuple[str, ...] = (auth,) if auth else ()
        named = [("auth", name) for name in own_logins]
        named += [("secrets", name) for name in sorted(list_secret_names([spec.options, logins.get(auth)]))]
        if not named:
            continue
        remotes = remotes_of(spec, context_of) or ([Remote("")] if escapes_egress(spec) else [])
        for remote in remotes:
            address = str(remote) if remote.host else _hash_address_settings(config, spec)
            yield from (LoginUse(spec.place[:2], *login, str(remote), address, own_logins) for login in named)
    for place, remote in list_section_remotes(config):
        section = config.raw_values[str(place[0])].get(place[1])
        own_logins = (str(place[1]),) if place[0] == "auth" else ()
        if own_logins and "auth" in section:  # a login call may itself log in
            own_logins += (section["auth"],)
        names = sorted(list_secret_names([section, *map(logins.get, own_logins)]))
        yield from (LoginUse(place[:2], "secrets", name, str(remote), str(remote), own_logins) for name in names)


def read_address_settings(config: Config, spec: ComponentSpec) -> dict[str, str]:
    """Returns the settings that may decide where a component sends: all its options but the login, and the variables
    that they use. A queue, a table or a recipient is an address too.
    """
    options = leaves(spec.options, all_fields=True)
    texts = {".".join(map(str, path)): str(value) for path, value in options if path[0] not in _LOGIN_OPTIONS}
    variables = {f"var.{name}": str(value) for name, value in config.var.items() if f"var.{name}" in str(texts)}
    return {"": spec.component.name, **texts, **variables}


def _hash_address_settings(config: Config, spec: ComponentSpec) -> str:
    settings = msgspec.json.encode(read_address_settings(config, spec), order="sorted")
    return hashlib.sha256(settings).hexdigest()[:16]


def find_unchecked_adapters(config: Config) -> Iterator[Problem]:
    """A warning for each source, target and lookup whose connections `[bus] egress` cannot check."""
    if config.bus.egress is None:
        return
    for spec in filter(escapes_egress, [*config.adapters, *list_lookup_databases(config)]):
        message = f"{message_prefix(spec.place)}[bus] egress cannot check the connections of {spec.component.name}"
        problem = Problem("W681", message, "limit them by a firewall", severity="warning")
        yield config.locate((*spec.place, spec.component.name), problem)


def escapes_egress(spec: ComponentSpec) -> bool:
    """Whether `[bus] egress` cannot check a component's connections: it runs a program or a driver, or is a plugin that
    says nothing about them.
    """
    component = spec.component
    if component.reach is not None and component.reach(spec.options).programs:
        return True
    return component.calls is None and not component.trusted


def list_components(config: Config, registry: Registry) -> Iterator[ComponentSpec]:
    """Yields all sources, targets, SQL lookups and steps, and the formats that connect to a system."""
    yield from config.adapters
    yield from list_lookup_databases(config)
    for _, step in distinct_steps(config):
        yield step
        if step.option("codec_options") is not None:
            yield from _codec_of(step, registry)


def _codec_of(step: StepSpec, registry: Registry) -> Iterator[ComponentSpec]:
    codec = registry.get("codec", str(step.main_value))
    if codec is not None and codec.calls is not None:
        values = {codec.main: step.main_value, **step.option("codec_options")}
        options = msgspec.convert(values, codec.options, dec_hook=decode_option)
        yield ComponentSpec(component=codec, options=options, place=step.place, folder=step.folder)


def list_section_remotes(config: Config) -> Iterator[tuple[Place, Remote]]:
    """Yields each server that the bus's own sections name, such as `auth`, `notify` and the broker, with its place. An
    address in a secret is only checked at the connection.
    """
    for section, keys in _URL_KEYS.items():
        for place, value in leaves(config.raw_values.get(section), (section,)):
            key = place[-2] if isinstance(place[-1], int) else place[-1]
            if key == "login":  # a method and a URL; a field of its body may have this name too
                value = str(value).rpartition(" ")[2] if len(place) == 3 else ""
            if key in keys and "://" in str(value):
                remote = Remote.of_url(str(value))
                asks_starttls = key in ("ldap", "smtp") and written_keys(config, place[:2]).get("starttls") is not False
                yield place, replace(remote, is_encrypted=remote.is_encrypted or asks_starttls)
    scheme, _, rest = config.bus.broker.partition("://")
    for address in filter(None, re.split("[/?]", rest)[0].rpartition("@")[2].split(",")):
        yield ("bus", "broker"), Remote.of_url(f"{scheme}://{address}")
    for name, channel in config.channels.items():
        if channel.pagerduty is not None and channel.url is None:
            yield ("notify", name, "pagerduty"), Remote.of_url(PAGERDUTY_URL)
