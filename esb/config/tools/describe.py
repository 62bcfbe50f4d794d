"""Describes the parts of a configuration (routes, targets, steps, ...) as named, readable texts. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from typing import Any, Final

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from esb.config.model import Config
from esb.config.specs.access import AuthSpec, Grant, UserSpec
from esb.config.specs.checks import ProbeSpec
from esb.config.specs.components import ComponentSpec, OutcomeSpec, ReplySpec, SourceSpec, StepSpec
from esb.config.specs.routes import CaseSpec, RecipientSpec, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.errors import join_first
from esb.message.masking import mask
from esb.plugin.option_types import RequestMap, Secret
from esb.redaction import HIDDEN, is_login_header, is_secret, mask_login

Fact = str | tuple[str, ...] | Mapping[str, Any]
"""A text, a list of texts, or nested facts by name."""

_fields: Final = cache(fields)
_IDENTITY_FIELDS: Final = frozenset({"name", "place", "component", "options"})
"""Fields that identify a part and do not change what it does."""
COMPUTED_FIELDS: Final = frozendict(
    allows_empty="cases compare empty values",
    call_reply="reply to other routes",
    copies_original="its copy of held items is the original",
    dead_copy_routes="routes that get its held copies",
    former_overwrites="earlier key of its members",
    from_route="from other routes",
    has_default_concurrency="concurrency is the default",
    has_default_order="order is the default",
    has_kept_order="order is kept without being asked for",
    is_named_after_route="named after its route",
    is_sole_reader="the only reader of its queue",
    is_unordered="in any order",
    number_keys="routing table",
    order_awaits="the next in order waits for",
    parks="held after an unknown outcome",
)
"""Words for the fields that the loader computes. No file has their names, so a reader would not know them."""
MAX_INPUTS: Final = 20
"""Sources that are listed; the others are counted."""


def describe_value(value: Any, name: str = "") -> str:
    """A value as the configuration writes it; `***` when its name looks like a secret."""
    match value:
        case None | "" | () | []:
            return "none"
        case _ if isinstance(value, Secret) or is_secret(name):
            return "***"
        case bool():
            return str(value).lower()
        case float() if type(value) is float:
            return f"{value:g}"
        case RequestMap():
            return f"{{ {describe_value(value.table)} }}"
        case OutcomeSpec():
            status = str(value.status) if value.kind == "reply" else ""
            return " ".join(filter(None, (value.kind, status, value.reason)))
        case ReplySpec():
            when = f"from {value.target}" if value.kind == "from" else f"{value.status} after {value.kind}"
            return f"{when}, headers {describe_value(dict(value.headers))}" if value.headers else when
        case Struct():
            return (
                ", ".join(f"{key} {describe_value(item, key)}" for key, item in non_default_fields(value).items())
                or "the default"
            )
        case Mapping():
            return ", ".join(
                f"{key} = {HIDDEN if is_login_header(str(key)) else describe_value(item, str(key))}"
                for key, item in value.items()
            )
        case list() | tuple():
            return ", ".join(describe_value(item, name) for item in value)
        case _:
            return str(value)


def non_default_fields(value: Struct) -> dict[str, Any]:
    """The fields whose values differ from their defaults."""
    changed = {}
    for field in _fields(type(value)):
        default = field.default if field.default_factory is NODEFAULT else field.default_factory()
        item = getattr(value, field.name)
        if item != default:
            changed[field.encode_name] = item
    return changed


def describe_struct(value: Struct, excluded: Iterable[str] = ()) -> dict[str, Fact]:
    """Describes each field of a Struct as readable text, by its key, except the excluded ones. Nested settings become
    nested facts.
    """
    facts: dict[str, Fact] = {}
    for field in _fields(type(value)):
        item = getattr(value, field.name)
        if field.name in excluded:
            continue
        if field.default is None and item in ((), []):  # such a key means something else when it is not set
            facts[field.encode_name] = "[]"
        else:
            is_single = not isinstance(item, Struct) or isinstance(item, (OutcomeSpec, ReplySpec))
            facts[field.encode_name] = describe_value(item, field.name) if is_single else describe_struct(item)
    return facts


def _describe_spec(spec: RouteSpec | SourceSpec | TargetSpec, excluded: Iterable[str]) -> dict[str, Fact]:
    return {COMPUTED_FIELDS.get(name, name): fact for name, fact in describe_struct(spec, excluded).items()}


def describe_rights(grant: Grant) -> str:
    """Describes all that a user or a group may do: "the role operator, may see payloads"."""
    payloads = ["may see payloads"] if grant.payloads else []
    rights = [f"rights for {routes}: {', '.join(names)}" for routes, names in grant.rights.items()]
    return ", ".join([f"the role {grant.role}", *payloads, *rights])


def describe_probe(probe: ProbeSpec) -> dict[str, Fact]:
    """All settings of a probe."""
    return describe_struct(probe, _IDENTITY_FIELDS)


def describe_auth(auth: AuthSpec) -> dict[str, Fact]:
    """All settings of a login."""
    facts = describe_struct(auth, (*_IDENTITY_FIELDS, "check", "token_request", "call", "base"))
    request = auth.call if auth.kind == "login" else auth.token_request if auth.kind == "oauth2" else auth.check
    return facts | describe_struct(request)


def describe_user(user: UserSpec) -> dict[str, Fact]:
    """Describes the role and rights of a user. Of each hash it gives only the end, which shows that it changed."""
    hashes = {"password_hash": user.password_hash, "key_hash": user.key_hash}
    ends = {name: f"...{text[-8:]}" for name, text in hashes.items() if text}
    return {**describe_struct(user), "role": user.role, **ends}


def describe_step(step: StepSpec) -> str:
    """A step with its options: `map order_to_erp`, `read xml (arrays Order.Lines)`."""
    main = step.main_value
    extras = {key: value for key, value in non_default_fields(step.options).items() if key != step.component.main}
    extras |= {} if step.condition is None else {"if": step.condition}
    extras |= {} if step.bad is None else {"bad": step.bad}
    extras |= {"note": step.note} if step.note else {}
    options = ", ".join(
        describe_value(value) if key == "codec_options" else f"{key} {describe_value(value, key)}"
        for key, value in extras.items()
    )
    return f"{step.component.name} {describe_value(main)}{f' ({options})' if options else ''}"


def _describe_steps(steps: Sequence[StepSpec]) -> tuple[str, ...]:
    return tuple(describe_step(step) for step in steps)


def _describe_recipients(items: Sequence[RecipientSpec]) -> tuple[str, ...]:
    """The recipients of a `to`, each with the expression that selects it and its own steps."""
    return tuple(
        f"{item.name}{_describe_choice(item)}{_describe_own_steps(_describe_steps(item.do))}"
        + ("" if item.response is None else f", its response to route:{item.response}")
        for item in items
    )


def _describe_choice(item: RecipientSpec) -> str:
    if item.choice is None:
        return ""
    return f" if named by {item.choice.selector}{', one after the other' if item.choice.slip else ''}"


def _describe_own_steps(steps: Sequence[str]) -> str:
    return f" after {', '.join(steps)}" if steps else ""


def _describe_component(spec: ComponentSpec) -> dict[str, Fact]:
    """The options of a component. The main option has the name of the component."""
    options = describe_struct(spec.options)
    facts: dict[str, Fact] = {spec.component.name: options.pop(spec.component.main, "")}
    return facts | options


def describe_inputs(config: Config) -> str:
    """Returns one line that lists the sources of the routes that are not off, and the configured addresses of their
    listeners. A port may still be taken.
    """
    sources = [
        (route.name, source) for route in config.routes.values() if route.off is None for source in route.sources
    ]
    texts = [
        f"{name} ({source.component.name} {describe_value(source.main_value)}"
        f"{''.join(f', {key} {value}' for key in ('cron', 'every') if (value := getattr(source.options, key, None)))})"
        for name, source in sources
    ]
    used = {source.option("listener") for _, source in sources}
    ports = [listener.bind for name, listener in config.listeners.items() if name in used]
    addresses = f"; configured address: {', '.join(ports)}" if ports else ""
    return mask_login(mask(f"{join_first(texts, MAX_INPUTS) or 'none'}{addresses}"))


def describe_case(case: CaseSpec) -> dict[str, Fact]:
    return {
        "when": "otherwise" if case.when is None else str(case.when),
        "do": _describe_steps(case.do),
        "to": _describe_recipients(case.to),
        "ends": "" if case.outcome is None else describe_value(case.outcome),
        "note": describe_value(case.note),
    }


def describe_sources(route: RouteSpec) -> dict[str, dict[str, Fact]]:
    """Describes the settings of each source of a route as texts, under `from` or `source N`. The address is first."""
    facts = {}
    for number, source in enumerate(route.sources, 1):
        name = "from" if len(route.sources) == 1 else f"source {number}"
        name_fact = {} if source.name is None else {"name": source.name}
        facts[name] = {**_describe_component(source), **name_fact, **_describe_spec(source, _IDENTITY_FIELDS)}
    return facts


def describe_route(route: RouteSpec) -> dict[str, Fact]:
    """The steps, cases (by name, and their order), recipients and all settings of a route."""
    facts = _describe_spec(
        route, {*_IDENTITY_FIELDS, "sources", "do", "cases", "table", "decision", "to", "keys", "number_keys"}
    )
    if table := route.number_keys:
        numbers = tuple(sorted(table.keys))
        facts[COMPUTED_FIELDS["number_keys"]] = {"file": table.file, "on": table.on, "keys that are numbers": numbers}
    facts |= {f"key {key}": str(text) for key, text in route.keys.items()}
    facts |= {f"case {case.name}": describe_case(case) for case in route.cases}
    if route.decision is not None:
        facts["text columns"] = tuple(sorted(route.decision.text_columns))
    facts["cases"] = tuple(case.name for case in route.cases)
    return {**facts, "do": _describe_steps(route.do), "to": _describe_recipients(route.to)}


def describe_target(target: TargetSpec) -> dict[str, Fact]:
    """The component with its options, the steps and all settings of a target. The key by which it overwrites is no
    setting: it follows from the options, and for a group from those of its members."""
    return {
        **_describe_component(target),
        **_describe_spec(target, {*_IDENTITY_FIELDS, "do", "overwrites", "former_overwrites"}),
        "the key of its members": describe_value(
            (target.overwrites or target.former_overwrites) if target.members else None
        ),
        "do": _describe_steps(target.do),
    }
