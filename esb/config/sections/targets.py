"""`[target.NAME]`, and the recipients in a `to`."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from esb.config.sections import short_forms as forms
from esb.config.sections.batches import read_batch
from esb.config.sections.dead_letters import read_copies_original, read_dead_letters, route_of_dead_letters
from esb.config.sections.maps import read_request_map
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.section_reader import SectionReader
from esb.config.sections.steps import read_steps
from esb.config.sections.topics import TOPIC_NAME_HINT
from esb.config.sections.windows import read_window
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RecipientChoice, RecipientSpec
from esb.config.specs.targets import AskFirst, TargetBacklog, TargetSpec
from esb.config.toml import keys
from esb.config.toml import structs as values
from esb.config.toml.diagnostics import message_prefix, suggest_word
from esb.message.topic_names import TOPIC_PREFIX, is_topic_name
from esb.plugin.component import Component
from esb.plugin.option_types import RequestMap, Template
from esb.plugin.remote_steps import ROUTE_PREFIX, requested_route

_RECIPIENT_KEYS = ("target", "do", "response")
_CHOICE_KEYS = ("from", "slip", "allow")
_LOOKUP_PREFIX = "lookup:"

DEFAULT_PARTITIONS = 8
"""The number of queues to which the keys of an ordered target are distributed."""
MAX_PARTITIONS = 64
DEFAULT_CONCURRENCY = 8
"""Concurrent deliveries by default. A target with fewer needs protection from load."""


def read_target(context: ParseContext, name: str, value: Mapping[str, Any]) -> TargetSpec | None:
    """Reads one `[target.NAME]`. None when its component is invalid, which is reported."""
    place: Place = ("target", name)
    values.check_name(name, place, context.diagnostics)
    found = context.components.read("target", value, place)
    section = SectionReader(value if found is None else found.common_keys, place, context.diagnostics)
    rate = context.read_form(value, "limit", place, forms.parse_limit)
    do = (
        *read_steps(context, value.get("do", []), (*place, "do")),
        *_read_contract_check(context, section, place, "accepts"),
    )
    auth = context.read_auth(section, place)
    retry = context.read_retry(section, place, context.defaults.retry)
    concurrency = section.number("concurrency", None)
    if found is None:
        return None
    is_unordered = value.get("order_by") == "none"
    default_order = None if "order_by" in value else _default_order(found.component, found.options)
    with_order = value if default_order is None else {**value, "order_by": default_order}
    spec = TargetSpec(
        component=found.component,
        options=found.options,
        place=place,
        folder=context.folder_of(place),
        name=name,
        auth=auth,
        limit=None if rate is None else rate[0],
        burst=None if rate is None else rate[1],
        concurrency=concurrency or _default_concurrency(found.component),
        has_default_concurrency=concurrency is None,
        order_by=None if is_unordered else default_order or context.read_template(section, place, "order_by"),
        is_unordered=is_unordered,
        has_default_order=default_order is not None,
        partitions=_read_partitions(context, with_order, section, place, concurrency or DEFAULT_CONCURRENCY),
        retry=retry,
        owner=section.text("owner", context.defaults.owner),
        window=read_window(context, section, place),
        do=do,
        backlog=context.read_struct(
            value.get("backlog"), TargetBacklog, (*place, "backlog"), '{ rows = 100000, size = "1GB" }'
        ),
        batch=read_batch(context, value, place),
        dead_letters=read_dead_letters(context, name, found.common_keys),
        copies_original=read_copies_original(context, name, found.common_keys),
        ask_first=_read_question(context, found.common_keys.get("ask_first"), (*place, "ask_first")),
        **section.read_plain_keys(TargetSpec),
    )
    if "probe_every" in value and "open_after" not in value:
        hint = 'write open_after = "10 failures in 1m" beside it'
        context.report_invalid((*place, "probe_every"), "probe_every needs open_after", hint)
    if spec.members and spec.acknowledged_within is not None:
        message = "a group of targets sends nothing itself, and waits for no acknowledgement"
        context.report_invalid((*place, "acknowledged_within"), message, "write it in each of its members")
    return replace(spec, when_stuck="skip") if spec.orders_rows else spec


def _read_question(context: ParseContext, value: Any, place: Place) -> AskFirst | None:
    example = '{ target = "NAME", arrived = "reply.total > 0", not_arrived = "reply.total == 0" }'
    found = context.read_struct(value, AskFirst, place, example)
    link_question(context, found, place)
    return found


def link_question(context: ParseContext, question: AskFirst | None, place: Place) -> None:
    """Checks that the target of an `ask_first` exists, and reads the map of its request."""
    if question is not None:
        context.check_reference(question.target, context.names.targets, (*place, "target"), "target", "E206", offset=0)
        if isinstance(question.body, RequestMap):
            read_request_map(context, question.body, (*place, "with"))


def _default_order(component: Component[Any], options: Any) -> Template | None:
    text = None if component.order_by is None else component.order_by(options)
    return None if not text else Template(text if "{" in text.replace("{{", "") else "all")


def _default_concurrency(component: Component[Any]) -> int:
    """Returns the concurrency of a target that sets none. It applies to each node, and does not change the queues of a
    group as a configured one does.
    """
    return component.concurrency or (1 if component.blocking else DEFAULT_CONCURRENCY)


def _read_contract_check(context: ParseContext, section: SectionReader, place: Place, key: str) -> tuple[StepSpec, ...]:
    """Turns the contract under this key into a check step, which runs after all other steps. Returns no step without a
    contract.
    """
    contract = section.text(key, None)
    if contract is None:
        return ()
    here: Place = (*place, key)
    context.diagnostics.source_map.add(
        (*here, keys.CONTRACT_STEP), *context.diagnostics.source_map.require_location(here)
    )
    found = context.components.read("step", {keys.CONTRACT_STEP: contract}, here)
    if found is None:
        return ()
    return (StepSpec(component=found.component, options=found.options, place=here, folder=context.folder_of(place)),)


def _read_partitions(
    context: ParseContext, value: Mapping[str, Any], section: SectionReader, place: Place, concurrency: int
) -> int:
    """The number of partitions. It is 1 when the target has a limit or a lower concurrency: then one node delivers
    at a time, so that the number holds for the whole group of nodes."""
    maximum = 1 if "limit" in value or concurrency < DEFAULT_CONCURRENCY else MAX_PARTITIONS
    count: int | None = section.number("partitions", None)
    is_ordered = value.get("order_by", "none") != "none"
    if count is None:
        return maximum if maximum == 1 else DEFAULT_PARTITIONS if is_ordered else 0
    if not is_ordered:
        context.report_invalid((*place, "partitions"), "partitions need order_by", "leave it out")
    elif not 1 <= count <= maximum:
        reason = f"a target with a limit or a concurrency under {DEFAULT_CONCURRENCY} has one partition"
        message = reason if maximum == 1 else f"partitions is {count}"
        context.report_invalid(
            (*place, "partitions"), message, f"write a number from 1 to {maximum}" if maximum > 1 else "leave it out"
        )
    return count


def read_recipients(context: ParseContext, value: Any, place: Place) -> tuple[RecipientSpec, ...]:
    """Reads `["wms", "route:invoices", { target = "bank", do = [...] }, { from = "...", allow = [...] }]`, or a
    single item."""
    result: list[RecipientSpec] = []
    for index, item in enumerate(value if isinstance(value, list) else [value]):
        here: Place = (*place, index) if isinstance(value, list) else place
        result += _read_choice(context, item, here) if _is_choice(item) else _read_recipient(context, item, here)
    return tuple(result)


def _is_choice(item: Any) -> bool:
    return isinstance(item, Mapping) and ("from" in item or "slip" in item)


def _read_choice(context: ParseContext, value: Mapping[str, Any], place: Place) -> Sequence[RecipientSpec]:
    """Reads a `{ from = ..., allow = [...] }` or a routing slip, and returns the allowed recipients, among which a
    message selects its own.
    """
    keys.check_keys(context.diagnostics, place, value, _CHOICE_KEYS, suggest_word, message_prefix(place))
    selector_key = "slip" if "slip" in value else "from"
    if "from" in value and "slip" in value:
        context.report_invalid(
            (*place, "from"),
            "from and slip cannot be combined: from sends to all at once, slip to one after the other",
            "leave one out",
        )
    names = context.read_template(SectionReader(value, place, context.diagnostics), place, selector_key)
    allowed = value.get("allow")
    if not isinstance(allowed, list) or not allowed:
        message = f"{message_prefix(place)}allow is missing: the list of recipients that a message may name"
        context.diagnostics.add(
            (*place, selector_key), "E360", message, f'write allow = ["erp", "wms"] beside {selector_key}', key=True
        )
        return ()
    if names is None:
        return ()
    chosen = RecipientChoice(place=place, selector=names, slip=selector_key == "slip")
    result: dict[str, RecipientSpec] = {}
    for index, item in enumerate(allowed):
        for to in _read_allowed(context, item, (*place, "allow", index)):
            if to.name in result:
                message = f'{message_prefix(place)}"{to.name}" is in allow twice'
                context.diagnostics.add(to.place, "E361", message, "leave one out")
            result[to.name] = replace(to, choice=chosen)
    return tuple(result.values())


def _read_allowed(context: ParseContext, item: Any, place: Place) -> Sequence[RecipientSpec]:
    """Reads one item of `allow`. `lookup:NAME` stands for the targets that the rows of this lookup make."""
    named = item.get("target") if isinstance(item, Mapping) else item
    if not isinstance(named, str) or not named.startswith(_LOOKUP_PREFIX):
        return _read_recipient(context, item, place)
    lookup = named.removeprefix(_LOOKUP_PREFIX)
    targets = context.row_targets.get(lookup, ())
    if not targets and ("lookup", lookup, "templates") not in context.diagnostics.unresolved:
        message = f'{message_prefix(place)}no row of a lookup "{lookup}" makes a target'
        hint = "name a lookup with templates, and give it at least one row. To stop the last row, fill in its off"
        context.diagnostics.add(place, "E360", message, hint)
    items = [{**item, "target": name} if isinstance(item, Mapping) else name for name in targets]
    return [to for one in items for to in _read_recipient(context, one, place)]


def _read_recipient(context: ParseContext, item: Any, place: Place) -> Sequence[RecipientSpec]:
    name = item
    where = place
    do: tuple[StepSpec, ...] = ()
    if isinstance(item, Mapping):
        keys.check_keys(context.diagnostics, place, item, _RECIPIENT_KEYS, suggest_word, message_prefix(place))
        name = item.get("target")
        where = (*place, "target")
        do = read_steps(context, item.get("do", []), (*place, "do"))
    if not isinstance(name, str):
        hint = 'write to = ["erp", { target = "bank", do = [...] }]'
        if isinstance(item, Mapping):
            hint = f"define each target in a [target.NAME], and {hint}"
        context.report_invalid(place, "not a target", hint)
        return ()
    response = _read_response(context, item, name, place)
    if name.startswith("route:"):
        context.check_reference(name[6:], context.names.routes, where, "route", "E212", offset=6)
        return (RecipientSpec(place=place, route=name[6:], do=do),)
    if name.startswith(TOPIC_PREFIX):
        return _read_topic_recipient(context, name.removeprefix(TOPIC_PREFIX), place, where, do)
    others = {"route": context.names.routes, "topic": context.names.topics}
    other = next((kind for kind, known in others.items() if name in known and name not in context.names.targets), None)
    if other is None:
        context.check_reference(name, context.names.targets, where, "target", "E206", offset=0)
    else:
        message = f'{message_prefix(place)}no target named "{name}"'
        context.diagnostics.add(where, "E206", message, f'that is a {other}: write "{other}:{name}"', offset=0)
    dead_letters = route_of_dead_letters(name, context.names.targets.get(name))
    return (RecipientSpec(place=place, target=name, do=do, response=response, dead_letters=dead_letters),)


def _read_response(context: ParseContext, item: Any, name: str, place: Place) -> str | None:
    """The route in `response = "route:NAME"`."""
    if not isinstance(item, Mapping) or "response" not in item:
        return None
    here = (*place, "response")
    route = requested_route(str(item["response"]))
    if route is None:
        context.report_invalid(here, "response names a route", 'write response = "route:NAME"')
    elif ":" in name:
        context.report_invalid(here, f"only a target has a response, not {name}", "leave it out")
    else:
        context.check_reference(route, context.names.routes, here, "route", "E212", offset=len(ROUTE_PREFIX))
    return route


def _read_topic_recipient(
    context: ParseContext, name: str, place: Place, where: Place, do: tuple[StepSpec, ...]
) -> Sequence[RecipientSpec]:
    """Reads a recipient `topic:NAME`, and adds the check of the topic's contract to its steps."""
    if not is_topic_name(name):
        context.diagnostics.add(
            where,
            "E600",
            f'{message_prefix(place)}"{name}" is not a valid topic name',
            TOPIC_NAME_HINT,
            offset=len(TOPIC_PREFIX),
        )
    known = context.names.topics.get(name)
    here: Place = ("topic", name)
    checks = (
        _read_contract_check(context, SectionReader(known, here, context.diagnostics), here, "contract")
        if isinstance(known, Mapping)
        else ()
    )
    return (RecipientSpec(place=place, topic=name, do=(*do, *checks)),)
