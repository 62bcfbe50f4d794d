"""Gives a target that overwrites by a key the order of that key, so that the newest value wins."""

import re
from collections.abc import Hashable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.targets import DEFAULT_PARTITIONS
from esb.config.specs.targets import TargetSpec
from esb.config.toml.answers import offer_answers
from esb.config.toml.diagnostics import Diagnostics
from esb.expressions import Environment
from esb.expressions.secret_references import BRACED_REFERENCE
from esb.message.delivery_marks import placeholder_key
from esb.plugin.component import OverwrittenKey
from esb.plugin.option_types import QUOTING, Template

MESSAGE_ID: Final = "message.id"
_BEFORE_QUERY: Final = re.compile(r"(?:[^?{]|\{[^{}]*\}|\{)*")
_PLACEHOLDER: Final = re.compile(r"\{([^{}]+)\}")
_METHOD: Final = re.compile(r"^[A-Z]+ +")
_REQUEST: Final = re.compile(r"(?:PUT|PATCH|DELETE) ")
_OWN_ID: Final = re.compile(r"(?:body|header|source\.path)\.id", re.IGNORECASE)


def with_overwrite_order(config: Config, diagnostics: Diagnostics) -> Config:
    """Returns the configuration in which each target that overwrites by a key is ordered by that key (`overwrites`),
    unless it has an `order_by`.

    One key for all deliveries would end a `batch` or a `concurrency`, so such a target gets a blocking finding instead.
    """
    targets = dict(config.targets)
    for name, target in config.targets.items():
        key = None if target.is_unordered else find_overwritten(config, target)
        if key is None:
            continue
        if target.order_by is not None:
            targets[name] = replace(target, former_overwrites=key) if may_name_many(key) else target
            continue
        setting = _parallel_setting(target) if not callable(key) and _is_constant(key) else None
        if setting:
            message = f'target "{name}" overwrites one place, and with {setting} its messages overtake each other'
            diagnostics.block(target.place, "W780", message, offer_order("the target", "all"), key=True)
            continue
        if not callable(key) and has_key_in_query(key):
            fault = "all values in the query of its URL count as its order key, so one record can get an old value"
            diagnostics.block(target.place, "W780", f'target "{name}": {fault}', offer_order("the target"), key=True)
        when_stuck = target.when_stuck if "when_stuck" in config.raw_values["target"][name] else "skip"
        partitions = target.partitions or DEFAULT_PARTITIONS
        targets[name] = replace(target, overwrites=key, when_stuck=when_stuck, partitions=partitions)
    return replace(config, targets=targets)


def offer_order(section: str, key: str | None = None) -> str:
    """Offers the values of `order_by` as answers to a finding. `key` is the usual one, if that is known."""
    by_key = key if key not in (None, "all") else "{body.id}"
    line = f"order_by = '{by_key}'" if '"' in str(by_key) else f'order_by = "{by_key}"'
    keyed = (line, "one sequence for each value" if by_key == key else "one sequence for each record; name its key")
    single = ('order_by = "all"', "one sequence for all messages")
    ordered = [single, keyed] if key == "all" else [keyed, single]
    return offer_answers([*ordered, ('order_by = "none"', "the order does not matter")], section)


def find_overwritten(config: Config, target: TargetSpec) -> OverwrittenKey | None:
    """The key by which a target overwrites. A group has that of its first member with one."""
    members = config.find_targets(target.members)
    keys = (_own_key(one) for one in (target, *members) if one is target or not one.is_unordered)
    return None if target.only_reads else next((key for key in keys if key is not None), None)


def takes_repeats(config: Config, target: TargetSpec) -> bool:
    """Whether a target is idempotent: a delivery that comes again leaves it as it is. In a group that must hold for
    each member.
    """
    if target.members:
        return all(name in config.targets and takes_repeats(config, config.targets[name]) for name in target.members)
    key = _own_key(target)
    return key is not None and not may_name_many(key) and "accumulates" not in target.traits


def _own_key(target: TargetSpec) -> OverwrittenKey | None:
    """Returns the key of the record that a delivery to this target overwrites, or None. Members of a group are not
    considered.

    An address with the message's own id is no such key, since no other message overwrites it.
    """
    key = None if target.only_reads or not target.component.overwrites else target.component.overwrites(target.options)
    if not key or callable(key):
        return key or None
    return None if MESSAGE_ID in _path_values(key) or set(key_values(key)) == {MESSAGE_ID} else key


def place_of(target: TargetSpec, key: OverwrittenKey) -> Hashable:
    """Returns a value that is equal for targets that overwrite the same records: their address, without the HTTP method
    and the names in its placeholders.
    """
    texts = [str(target.main_value), *([] if callable(key) else key)]
    address = [_PLACEHOLDER.sub(_without_name, _METHOD.sub("", text)) for text in texts]
    return target.component.name, key if callable(key) else None, *address


def _without_name(placeholder: re.Match[str]) -> str:
    return placeholder[0] if BRACED_REFERENCE.fullmatch(placeholder[0]) else "{}"


def may_name_many(key: OverwrittenKey) -> bool:
    """Whether the URL of a target may address a collection, and not a single record.

    `/customers` looks like `/settings`, and `/{body.shop}/items` like `/{body.customer}/address`. A URL that ends with
    a value of the message, or has its `id`, names a record.
    """
    if callable(key) or not _REQUEST.match(key[0]) or has_key_in_query(key):
        return False
    last_segment = _PLACEHOLDER.sub(lambda found: found[0].replace("/", ""), _without_query(key[0])).rstrip("/")
    values = [value for value in _values(last_segment.rpartition("/")[2]) if not value.startswith("var.")]
    return not values and not any(map(_OWN_ID.fullmatch, key_values(key)))


def has_key_in_query(address: Sequence[str]) -> bool:
    """Whether a URL identifies its record by several placeholders in its query, and by none in its path."""
    return not _path_values(address) and len(set(key_values(address)) - {MESSAGE_ID}) > 1


def key_values(address: Sequence[str]) -> list[str]:
    """Returns the placeholder expressions that identify the record at an address. The query counts only if the path has
    none.
    """
    return _path_values(address) or _values(" ".join(address))


def names_of_values(template: Template, environment: Environment) -> Iterator[str]:
    """Yields the keys of the placeholders that identify a record.

    The query of a URL counts only if its path is constant: it may have a version or a time."""
    quote = QUOTING[type(template)]
    has_value = False
    for segment in environment.compile_template(template).segments:
        if not isinstance(segment, str):
            has_value = True
            if segment.text != MESSAGE_ID:
                yield placeholder_key(segment.text, quote)
        elif has_value and quote == "url" and "?" in segment:
            return


def _without_query(text: str) -> str:
    """An address up to its first question mark outside a placeholder."""
    found = _BEFORE_QUERY.match(text)
    return found[0] if found else text


def _path_values(address: Sequence[str]) -> list[str]:
    return _values(" ".join(map(_without_query, address)))


def _values(text: str) -> list[str]:
    return _PLACEHOLDER.findall(BRACED_REFERENCE.sub("", text).replace("{{", ""))


def _is_constant(address: Sequence[str]) -> bool:
    return not any("{" in BRACED_REFERENCE.sub("", text).replace("{{", "") for text in address)


def _parallel_setting(target: TargetSpec) -> str:
    """The setting that asks for several deliveries at once; "" without one."""
    if target.batch is not None:
        return "batch"
    return "concurrency" if target.concurrency > 1 and not target.has_default_concurrency else ""
