"""Generates the configuration reference from the Structs and words.toml: each key with type, default and example."""

from __future__ import annotations

import inspect
import sys
import types
import typing
from collections.abc import Iterator, Mapping
from functools import cache
from importlib.resources import files
from pathlib import Path
from typing import Any, Final, Literal, get_args, get_origin

import msgspec
import tomli
from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from esb.config import model
from esb.config.policies import alerts, retry
from esb.config.sections.decisions import DecisionOptions
from esb.config.sections.lookups import LookupOptions
from esb.network.tls import Tls
from esb.plugin import option_types as units
from esb.plugin.component import Component
from esb.plugin.extras import install_hint
from esb.plugin.registry import Registry, load_plugins

_UNITS: Final = {
    units.Duration: "duration",
    units.DurationOrOff: "duration",
    units.Size: "size",
    units.Rate: "rate",
    units.Percent: "percent",
    units.Expression: "expression",
    units.Template: "text with `{CEL}`",
    units.ChoiceTemplate: "text with `{CEL}`",
    units.UrlTemplate: "URL with `{CEL}`",
    units.HeaderTemplate: "header with `{CEL}`",
    units.HtmlTemplate: "HTML with `{CEL}`",
    units.TopicTemplate: "topic with `{CEL}`",
    units.NameTemplate: "file name with `{CEL}`",
    units.Secret: "`secret:NAME`",
    units.Encoding: "encoding",
    units.DateFormat: "date format",
    str: "text",
    int: "whole number",
    float: "number",
    bool: "true or false",
    type(None): "",
    Any: "anything",
    model.OutcomeSpec: "outcome",
}
SECTIONS: Final[tuple[tuple[str, str, type[Struct] | None, str], ...]] = (
    ("top", "At the top of the file", None, "These keys are written before the first `[section]`."),
    ("bus", "`[bus]`", model.BusSettings, "Settings of the whole bus. Main file only."),
    ("bus.outbox", "`[bus.outbox]`", model.OutboxLimits,
     "How much may wait in the store. When the limit is reached, sources reject new messages."),
    ("bus.tracing", "`[bus.tracing]`", model.Tracing,
     "Sends spans to OpenTelemetry: [logs and tracing](../tasks/logs-and-tracing.md)."),
    ("bus.canary", "`[bus] canary = { ... }`", model.Canary,
     "Another configuration, tried beside the running one: [canary](../tasks/canary.md)."),
    ("defaults", "`[defaults]`", model.Defaults,
     "Values for routes and targets that set none themselves. Main file only."),
    ("retain", "`retain = { ... }`", model.Retention,
     "How long finished messages are kept. In `[defaults]` or in a route."),
    ("route", "`[route.NAME]`", None, "A route takes messages from its sources and sends them to targets."),
    ("case", "An item of `cases`", None,
     "The first matching case counts. A message that matches no case is handled as `unmatched` says."),
    ("choice", "Recipients from the message", None,
     "`to = { from = ..., allow = [...] }`: the message names its recipients."),
    ("source", "Keys of every source", None, "In `from = { ... }`, beside the options of the source."),
    ("step", "Keys of every step", None, "In `do`, beside the options of the step."),
    ("target", "`[target.NAME]`", None, "Keys of every target, beside the options of its adapter."),
    ("batch", "`batch = { ... }`", model.BatchSpec, "For a target that takes several deliveries in one call."),
    ("listener", "`[listener.NAME]`", model.Listener, "An address that HTTP sources share."),
    ("listener.tls", "`tls = { ... }`", model.TlsOptions,
     "The certificates of a listener. They are read again when the files change."),
    ("tls", "`tls = { ... }` of a source or target", Tls,
     "`tls = {}` trusts the authorities of the system. The files are read again when they change."),
    ("retry.transient", "`[retry.NAME]` transient", retry.TransientPolicy,
     "For temporary errors: connection refused, network errors, status 5xx."),
    ("retry.throttled", "`[retry.NAME]` throttled", retry.ThrottledPolicy,
     "For targets that ask esb to wait: status 429, and 503 with a time."),
    ("retry.auth", "`[retry.NAME]` auth", retry.AuthPolicy, "For failed logins: status 401."),
    ("retry.permanent", "`[retry.NAME]` permanent", retry.PermanentPolicy,
     "For rejected deliveries: any other status 4xx. A retry does not help."),
    ("retry.unknown", "`[retry.NAME]` unknown", retry.UnknownPolicy,
     "For deliveries that were sent and got no response: the target may have them."),
    ("retry.fault", "`[retry.NAME]` fault", retry.FaultPolicy, "For errors in the code of a plugin."),
    ("auth", "`[auth.NAME]`", None, "A login, with exactly one of the keys that name a kind: for other systems, or "
     "[for callers](../tasks/check-callers.md)."),
    ("user", "`[user.NAME]`", model.UserSpec,
     "A user of the page and the admin API: [users and roles](../tasks/users-and-roles.md)."),
    ("group", "`[group.NAME]`", model.GroupSpec,
     "The rights of the people in a group of a directory or provider: [single sign-on](../tasks/single-sign-on.md)."),
    ("test", "`[[test]]`", None, "Run by `esb test`, without a network and with a simulated clock."),
    ("probe", "`[[probe]]`", None,
     "A test message that the running bus sends regularly, to check that a route works."),
    ("alert", "`[alert.NAME]`", alerts.AlertSpec,
     "What is watched, and who is notified: [alerts](../tasks/alerts.md)."),
    ("alert.escalate", "`escalate = { ... }`", alerts.Escalation, "More channels for a condition that lasts."),
    ("notify", "`[notify.NAME]`", alerts.Channel,
     "A channel for alerts. It has exactly one of the keys `webhook slack pagerduty smtp`."),
    ("lookup", "`[lookup.NAME]`", LookupOptions, "Rows of a CSV file or a database, found by a key."),
    ("decision", "`[decision.NAME]`", DecisionOptions, "A decision table: rules as rows of a CSV file."),
    ("policy", "`[policy.NAME]`", model.PolicySpec, "Settings for errors, for the routes and targets that name it."),
    ("topic", "`[topic.\"NAME\"]`", model.TopicSpec,
     "Settings of a topic. The section is optional: a topic exists as soon as a route publishes to it."),
    ("template", "`[template.NAME]`", model.TemplateSpec,
     "A route with parameters, for several similar routes: [templates](../tasks/templates.md)."),
    ("template.params", "An item of `params`", model.TemplateParameter,
     "`${name}` in a text of the template is replaced by the value."),
    ("waive", "`[[waive]]`", None,
     "Accepts a warning of `esb check`, or [W480](errors/W480.md) in the status, until a date."),
)  # fmt: skip
"""Section of words.toml, title, the Struct with the types and defaults, introduction."""
_KINDS: Final = {
    "source": "Sources: `from = { ... }`",
    "target": "Targets: `[target.NAME]`",
    "step": "Steps: `do = [{ ... }]`",
    "codec": "Formats: options beside `read` and `write`",
}


@cache
def read_words() -> Mapping[str, Mapping[str, Mapping[str, str]]]:
    """words.toml by section and key: `about`, `example`, and `type` and `default` for keys without a Struct."""
    text = (files("esb.config.tools") / "words.toml").read_text("utf-8")
    return msgspec.convert(tomli.loads(text), dict[str, dict[str, dict[str, str]]])


def format_type(kind: Any) -> str:
    """A type in words."""
    if kind in _UNITS:
        return _UNITS[kind]
    origin = get_origin(kind)
    if origin is Literal:
        return " or ".join(f"`{_escape(item)}`" for item in get_args(kind))
    if origin in (typing.Union, types.UnionType):
        return " or ".join(dict.fromkeys(filter(None, (format_type(item) for item in get_args(kind)))))
    if origin in (tuple, list):
        return f"list of {format_type(get_args(kind)[0])}".replace("list of text", "list of texts")
    if origin is not None and isinstance(origin, type) and issubclass(origin, Mapping):
        return f"`{{ name = ... }}` with {format_type(get_args(kind)[1])}"
    return (
        "`{ key = value }`"
        if isinstance(kind, type) and issubclass(kind, Struct)
        else getattr(kind, "__name__", str(kind))
    )


def _escape(value: Any) -> str:
    """A text as TOML writes it in double quotes: line breaks become visible."""
    return repr(str(value))[1:-1]


def format_default(value: Any) -> str:
    """A default value as the configuration writes it; "" for none."""
    match value:
        case None | "" | ():
            return ""
        case bool():
            return f"`{str(value).lower()}`"
        case model.OutcomeSpec():
            return f'`"{value.kind}"`'
        case Struct():
            return "as below"
        case units.Duration() | units.Size() | units.Rate() | units.Percent() | str():
            return f'`"{_escape(value)}"`'
        case list() | tuple():
            return f"`[{', '.join(str(item) for item in value)}]`" if value else ""
        case dict():
            return f"`{value}`" if value else ""
        case _:
            return f"`{value:g}`" if isinstance(value, float) else f"`{value}`"


def describe_keys(kind: type[Struct]) -> Mapping[str, tuple[str, str]]:
    """The type and the default of each key of a Struct."""
    keys: dict[str, tuple[str, str]] = {}
    hints = typing.get_type_hints(kind)
    for field in fields(kind):
        value = field.default
        if value is NODEFAULT and field.default_factory is not NODEFAULT:
            value = field.default_factory()
        keys[field.encode_name] = (
            format_type(hints[field.name]),
            "required" if field.required else format_default(value),
        )
    return keys


def _format_row(key: str, kind: str, preset: str, word: Mapping[str, str]) -> str:
    example = f"`{word['example']}`" if word.get("example") else ""
    cells = (f"`{key}`", kind, preset, example, word.get("about", ""))
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


def _format_table(rows: Iterator[str]) -> str:
    return "\n".join(["| key | type | default | example | purpose |", "| --- | --- | --- | --- | --- |", *rows])


def _format_section(name: str, title: str, kind: type[Struct] | None, text: str) -> str:
    """One section of the configuration. Raises KeyError for a key without an entry in words.toml."""
    words = read_words()[name]
    types = {} if kind is None else describe_keys(kind)
    if missing := [key for key in types if key not in words]:
        raise KeyError(f"words.toml: [{name}] has no entry for {', '.join(missing)}")
    rows = (
        _format_row(key, *types.get(key, (word.get("type", ""), word.get("default", ""))), word)
        for key, word in words.items()
    )
    return f"## {title}\n\n{text}\n\n{_format_table(rows)}\n"


def _format_component(item: Component[Any]) -> str:
    """The section of one component: description, options and example. The docstring of its options is used when
    words.toml has no entry."""
    words = read_words().get(f"{item.kind}.{item.name}", {})
    docstring = inspect.getdoc(item.options) or ""
    about = "" if words or docstring.startswith(f"{item.options.__name__}(") else f" {docstring}"
    rows = []
    for field, (kind, preset) in describe_keys(item.options).items():
        key = item.name if field == item.main else field
        if field != "codec_options" and not (item.kind == "codec" and field == item.main):
            rows.append(_format_row(key, kind, preset, words.get(key, {})))
    needs = "".join(f" Needs `{install_hint(extra)}`." for extra in sorted(set(item.needs.values())))
    example = item.example.strip("\n")
    description = f"{item.about.rstrip('.')}.{about}{needs}"
    title = f"{'Format' if item.kind == 'codec' else item.kind.capitalize()} `{item.name}`"
    return f"### {title}\n\n{description}\n\n{_format_table(iter(rows))}\n\n```\n{example}\n```\n"


def build_page(registry: Registry) -> str:
    """The whole text of `docs/reference/configuration.md`."""
    head = (files("esb.config.tools") / "reference.md").read_text("utf-8")
    parts = [head, *(_format_section(*section) for section in SECTIONS)]
    for kind, title in _KINDS.items():
        parts.append(f"## {title}\n")
        parts += [
            _format_component(item)
            for (component_kind, _), item in sorted(registry.components.items())
            if component_kind == kind
        ]
    return "\n".join(parts)


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(build_page(load_plugins()), "utf-8")
