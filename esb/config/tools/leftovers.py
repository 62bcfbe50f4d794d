"""The queues, bindings and subscriptions that stay at other systems after a change of the configuration. Pure."""

from collections import defaultdict
from collections.abc import Iterator

from esb.config.model import Config
from esb.config.sections.topics import remote_subscriptions
from esb.config.specs.components import ComponentSpec, SourceSpec
from esb.message.masking import Mask
from esb.plugin.declarations.leftover import Leftover
from esb.redaction import mask_login, one_line

_OWN_BROKER = "the broker of the bus"
_MAX_NOTE_CHARS = 1000


def describe_leftovers(before: Config, after: Config) -> list[str]:
    """Returns one line for each queue, binding or subscription that stays at another system although the new
    configuration no longer uses it.

    A whole stands for its parts. There are none if the environments differ, since the other one still needs its own.
    """
    if before.environment != after.environment:
        return []
    users: dict[tuple[str, ...], dict[str, ComponentSpec]] = defaultdict(dict)
    for spec, item in _list_leftovers(after):
        users[_key(spec, item)][item.server] = spec
    dropped = [(spec, item) for spec, item in _list_leftovers(before) if item.server not in users[_key(spec, item)]]
    lines = []
    for spec, item in dropped:
        key = _key(spec, item)
        users_of_whole = users[key[:-1]]
        if len(item.path) > 1 and not users_of_whole:
            continue
        if item.ends_by_checkpoint and _keeps_checkpoint(spec, users_of_whole.get(item.server), after):
            continue
        doubt = f", unless {' or '.join(users[key])} is the same system" if users[key] else ""
        lines.append(f"at {item.server}{doubt}: {item.note}")
    mask = Mask({*before.bus.hide, *after.bus.hide})
    return [one_line(mask_login(mask.text(line)), _MAX_NOTE_CHARS) for line in dict.fromkeys(lines)]


def _key(spec: ComponentSpec, item: Leftover) -> tuple[str, ...]:
    return ("" if item.server == _OWN_BROKER else spec.component.name, *item.path)


def _keeps_checkpoint(old: ComponentSpec, new: ComponentSpec | None, config: Config) -> bool:
    """Whether a changed source keeps its stored checkpoint: it has the same place and name, in a bus without a broker.
    In a group another node may take the source over, and has a store of its own.
    """
    if not (isinstance(old, SourceSpec) and isinstance(new, SourceSpec)):
        return False
    return (old.place, old.name) == (new.place, new.name) and config.bus.broker == "embedded"


def _list_leftovers(config: Config) -> Iterator[tuple[ComponentSpec, Leftover]]:
    for spec in (*config.sources, *config.targets.values()):
        if spec.component.leftovers is not None:
            yield from ((spec, item) for item in spec.component.leftovers(spec.options))
    if config.bus.broker != "embedded":
        yield from _list_group_queues(config)


def _list_group_queues(config: Config) -> Iterator[tuple[ComponentSpec, Leftover]]:
    """The queues and bindings that a group of nodes declares at its own broker."""
    for _, source in remote_subscriptions(config):
        queue = f"{config.bus.name}.subscription.{source.name}"
        note = f'the queue "{queue}" stays bound and goes on filling. Delete it with rabbitmqctl delete_queue'
        yield source, Leftover(_OWN_BROKER, (queue,), note)
        binding = f'"{source.options.bus}.topics" with "{source.options.topic}"'
        note = f'the queue "{queue}" stays bound to {binding}, so these events still arrive. Unbind it at the broker'
        yield source, Leftover(_OWN_BROKER, (queue, binding), note)
    for target in config.targets.values():
        queue = f"{config.bus.name}.target.{target.name}"
        for name in [f"{queue}.{number}" for number in range(target.partitions)] or [queue]:
            note = f'each unused queue of "{queue}" stays at the broker, empty. See esb docs cluster'
            yield target, Leftover(_OWN_BROKER, (name,), note)
