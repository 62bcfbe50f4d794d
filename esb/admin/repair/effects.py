"""Decides whether a delivery replaces something at its target, or is added. Every preview of an action asks here."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from esb.admin.repair.effect_words import DOUBLING, EFFECT_WORDS, Effect, EffectJson
from esb.admin.repair.families import Sent
from esb.config.model import Config
from esb.config.tools.describe import describe_value, non_default_fields
from esb.config.writes import target_may_change
from esb.engine.store.outbox.record_keys import NO_KEY, RecordKeys, Write
from esb.engine.store.outbox.reentry import ReplacementContent
from esb.message.csv.joined_rows import ANY_KEY
from esb.message.masking import mask

_PLACE_KEYS: Final = ("exchange", "routing_key", "queue", "topic", "table", "name", "to")

TargetEffect = tuple[str, Effect]


class Content(NamedTuple):
    """The parts of a delivery that may have the key of a record."""

    values: Mapping[str, str]
    body: bytes
    order_key: str | None = None


def decide_effect(
    records: RecordKeys, target: str, new: Content, old: Content | None = None, *, may_have_arrived: bool = False
) -> Effect:
    """Returns the effect of sending `new` to a target that has accepted `old` for the same message. Without `old` it
    has accepted nothing, though an attempt without a response `may_have_arrived`.
    """
    overwritten = records.targets.get(target)
    if target in records.config.targets and not target_may_change(records.config, target):
        return "reads"
    if old is None and overwritten is None:
        return "retries" if may_have_arrived else "adds"
    if overwritten is None:
        return "doubles"
    if old is None:
        return "replaces" if overwritten.replaces else "changes"
    if not overwritten.replaces:
        return "may-double"
    before, after = (records.of_output(target, one.values, one.body, (0,), one.order_key) for one in (old, new))
    return _compare_records(before, after)


def _compare_records(before: Sequence[Write], after: Sequence[Write]) -> Effect:
    old_keys = {write.key for write in before}
    new_keys = {write.key for write in after}
    if NO_KEY in old_keys | new_keys:
        return "doubles"
    if not (old_keys and new_keys) or ANY_KEY in old_keys | new_keys:
        return "may-double"
    if not old_keys <= new_keys:
        return "rekeys"
    # Other capitals in the key, or another header, may name another record.
    return "replaces" if {write.detail for write in before} <= {write.detail for write in after} else "may-double"


def decide_output(records: RecordKeys, output: ReplacementContent, stored: Sequence[Sent]) -> TargetEffect:
    """Returns the target and the effect of one output of a replay. `stored` is that of `decide_repeat`, or empty for a
    held message.
    """
    new = Content(output.params.values, output.content, output.order_key)
    if stored and output.target in ("", stored[0].delivery.target):
        return stored[0].delivery.target, decide_repeat(records, stored, new)
    return output.target, decide_effect(records, output.target, new)


def decide_repeat(records: RecordKeys, sent: Sequence[Sent], new: Content) -> Effect:
    """Returns the effect of sending `new` in place of the first of `sent`. The others are the deliveries of its
    message, with its earlier rounds among them.
    """
    stored = sent[0].delivery
    rounds = [one for one in sent if (one.delivery.target, one.delivery.nr) == (stored.target, stored.nr)]
    delivered = [one for one in rounds if one.state == "delivered"]
    if not delivered:
        return decide_effect(records, stored.target, new, may_have_arrived=stored.maybe_sent)
    last = max(delivered, key=lambda one: one.delivery.round)
    body = None
    if stored.target in records.targets and records.targets[stored.target].has_rows:
        with suppress(OSError):
            body = last.read_body()
    old = Content(last.delivery.values, body or b"", last.delivery.order_key)
    return decide_effect(records, stored.target, new, old)


def count_effects(config: Config, effects: Iterable[TargetEffect]) -> list[EffectJson]:
    """Counts deliveries by their target and effect, for a response."""
    return [
        {
            "target": target,
            "effect": effect,
            "count": count,
            "address": _describe_place(config, target),
            "about": EFFECT_WORDS[effect],
            "needs_consent": effect in DOUBLING,
        }
        for (target, effect), count in sorted(Counter(effects).items())
    ]


def without_addresses(effects: Iterable[EffectJson]) -> list[EffectJson]:
    """Returns the effects for a caller who may not see the targets' settings."""
    return [{**item, "address": ""} for item in effects]


def _describe_place(config: Config, target: str) -> str:
    """Returns the configured address of a target with its table, queue or file, and without a login."""
    spec = config.targets.get(target)
    if spec is None:
        return ""
    if spec.members:
        return " or ".join(_describe_place(config, name) for name in spec.members)
    options = non_default_fields(spec.options)
    places = [f"{key} {describe_value(options[key])}" for key in _PLACE_KEYS if options.get(key)]
    main = spec.main_value if isinstance(spec.main_value, str) else describe_value(spec.main_value)
    return mask(", ".join([f"{spec.component.name} {main}", *places]))
