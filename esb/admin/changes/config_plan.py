"""The plan: the changes of the configuration on disk, and their effect on waiting and recent messages."""

import asyncio
import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TypedDict

from msgspec import Struct, to_builtins

from esb.admin.changes.canary_plan import open_canary_share
from esb.admin.changes.feature_warnings import list_feature_warnings
from esb.admin.changes.home_moves import describe_home_moves
from esb.admin.changes.impact_view import ChangeJson, ImpactJson
from esb.admin.changes.lost_protection import describe_lost_protection
from esb.admin.changes.memory_notes import describe_found_names, describe_memory
from esb.admin.changes.new_routes import RouteNote, describe_moved_logins, describe_new_routes
from esb.admin.changes.plan_basis import PlanBasis
from esb.admin.changes.source_moves import describe_source_moves
from esb.admin.changes.trial_components import require_listed_hosts
from esb.admin.changes.undone_promotion import describe_undone_promotion
from esb.admin.monitoring.private_folders import describe_new_private_paths
from esb.admin.serializers import TargetWaiting, WithNext
from esb.admin.store.config_history import requested_plan, stored_moves
from esb.clock import SystemClock
from esb.config.locations import read_companion_files
from esb.config.model import Config
from esb.config.names.renames import with_later_names
from esb.config.rules import require_rules
from esb.config.sections.topics import local_subscriptions
from esb.config.tools.affected_routes import affected_routes, affected_targets
from esb.config.tools.diff import compare_configs, compare_files
from esb.config.tools.leftovers import describe_leftovers
from esb.dry_run.canary_impact import with_canary
from esb.dry_run.differences import DifferenceKind
from esb.dry_run.impact import Impact, compare_stores
from esb.engine.register.naming import match_offline, match_parts, read_known, with_names
from esb.engine.staged.topic_subscriptions import subscription_specs
from esb.engine.store.config_changes import read_history
from esb.engine.store.outbox.engine_queries import waiting_by_target
from esb.engine.store.outbox.retarget import count_duplicates
from esb.engine.store.reader import open_reader, query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.staged import topic_events
from esb.errors import EsbError, counted
from esb.message.part_names import NO_NAMES, Names
from esb.plugin.registry import Registry

IMPACT_WORDS: Mapping[DifferenceKind, str] = {
    "fails": "would fail",
    "passes": "would pass",
    "elsewhere": "different destination",
    "body": "different content",
    "otherwise": "other differences",
}
"""The label of each kind of difference."""

EFFECT_WORDS = frozendict({"refuse": "restart needed"})
"""The effects of a change that are printed in other words than `--json` has."""

DEFAULT_LAST = 5000
"""The newest messages that a change is tested with."""


class OrphanedDeliveries(Struct, frozen=True):
    """Deliveries that wait for a removed target. They move to the target `to`, or wait for a person where it is "".
    `has` of them end, because that target already has their messages."""

    target: str
    waiting: int
    to: str = ""
    has: int = 0


class OrphanedJson(TargetWaiting):
    """`OrphanedDeliveries` in a response."""

    to: str
    has: int


class UnreadEvents(TypedDict):
    """The number of events that a subscription has not read."""

    subscription: str
    events: int


class NewSubscription(UnreadEvents):
    """A new subscription, with the number of stored events that it begins with."""

    topic: str


class PlanHashes(TypedDict):
    """The hashes of the running configuration, the wanted one and the plan, with the list of changes."""

    running: str
    wanted: str
    hash: str | None
    changes: list[ChangeJson]


class PlanJson(PlanHashes, WithNext):
    """A whole plan, as `esb plan --json` prints it."""

    exact: bool
    waiting: list[OrphanedJson]
    begins: list[NewSubscription]
    events: list[UnreadEvents]
    as_planned: list[TargetWaiting]
    notes: list[RouteNote]
    leftovers: list[str]
    impact: ImpactJson
    refused: bool


class BadMove(EsbError):
    """Waiting deliveries cannot be moved like this."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


def parse_moves(moves: Sequence[str], before: Config, after: Config) -> dict[str, str]:
    """The new target for each removed one, from `--move`. Raises BadMove when the old target still exists or the new
    one does not. All names are written ones."""
    before = before.written
    after = after.written
    targets: dict[str, str] = {}
    for move in moves:
        old, _, new = move.partition("=")
        if not new:
            raise BadMove(
                "C431",
                f"--move {move} names no new target. Write --move {old}=NAME with one of {', '.join(after.targets)}",
            )
        if old not in before.targets or old in after.targets:
            gone = ", ".join(name for name in before.targets if name not in after.targets) or "none"
            raise BadMove("C430", f"--move {move}: {old} is not a removed target. Removed targets: {gone}")
        if new not in after.targets:
            raise BadMove("C431", f"--move {move}: there is no target {new}. Choose one of {', '.join(after.targets)}")
        targets[old] = new
    return targets


def build_plan(
    running: PlanBasis,
    config: Config,
    registry: Registry,
    last: int,
    moves: Mapping[str, str],
    *,
    is_draft: bool = False,
) -> PlanJson:
    """Builds the plan of a change: its differences, the affected backlog, its impact on recent messages, and its hash.
    Raises BadMove, ConfigError and StoreError.
    """
    if running.config.hash != config.hash:
        require_rules(config.written, running.config.written, SystemClock().now())
        if config.bus.egress is not None:
            asyncio.run(require_listed_hosts(config, registry))
    register = match_offline(config)
    before = running.config
    after = with_names(config, register)
    moved = _bind_moves(before, after, moves)
    files = compare_files(read_companion_files(before), read_companion_files(after))
    differences = [*compare_configs(before, after), *files]
    folders = list(find_stores(after.data_folder).values())
    routes = affected_routes(before, after, files_changed=bool(files))
    sides = (before, running.registry), (after, registry)
    compared = asyncio.run(compare_stores(folders, last, *sides, routes, [file.name for file in files]))
    name = requested_plan(before, after, moves).hash  # first, so that a later edit of the canary outdates it
    with open_canary_share(before, after, registry) as (canary, canary_notes):
        impact = compared[0] if canary is None else asyncio.run(with_canary(compared, folders, last, sides[1], canary))
    impact.left_out += [] if running.exact else ["the code of plugins: esb does not keep the old code"]
    sums = count_waiting(folders)
    unread = _count_unread_events(folders, before, after)
    affected = [name for name in sorted(affected_targets(before, after, files_changed=bool(files))) if sums.get(name)]
    is_same = before.hash == after.hash
    refused = any(change.how == "refuse" for change in differences)
    can_apply = running.running and not refused
    if moves and not can_apply:
        why = "this change needs a restart" if running.running else "the bus is stopped"
        raise BadMove("C455", f"--move: {why}. Only a live change can move waiting deliveries. A start holds them")
    memory = describe_memory(before, after, register, SystemClock().now(), moved)
    return {
        "running": before.hash,
        "wanted": after.hash,
        "exact": running.exact,
        "changes": to_builtins(differences),
        "waiting": to_builtins(_count_orphaned(folders, sums, before, after, {**register.displaced_targets, **moved})),
        "begins": _count_replayed_events(folders, after),
        "events": [{"subscription": name, "events": number} for name, number in unread.items()],
        "as_planned": [{"target": after.names.shown("target", name), "waiting": sums[name]} for name in affected],
        "leftovers": [*describe_leftovers(before, after), *describe_home_moves(before, after)],
        "notes": [*canary_notes, *_list_notes(running, after, registry, is_draft=is_draft), *_as_warnings(memory)],
        "impact": impact_json(impact, after.names),
        "hash": None if is_same else name,
        "next": "esb status" if is_same else _next_command(name, moves, running, config, can_apply=can_apply),
        "refused": running.running and refused,
    }


def _bind_moves(before: Config, after: Config, moves: Mapping[str, str]) -> dict[str, str]:
    """Translates the target names of `--move OLD=NEW` to their stored names. Raises BadMove for a target that is
    renamed, and moved to another one.
    """
    moved = stored_moves(before, after, moves)
    for stored in moved.keys() & after.targets.keys():
        old = before.names.shown("target", stored)
        raise BadMove("C430", f"--move: {old} is not removed, but renamed to {after.names.shown('target', stored)}")
    return moved


def _list_notes(running: PlanBasis, after: Config, registry: Registry, *, is_draft: bool) -> list[RouteNote]:
    before = running.config
    old = with_later_names(before, after)
    new = after.written
    sides = (old, running.registry), (new, registry)
    of_features = [] if is_draft else list_feature_warnings(before, after)
    known = read_known(after)
    return [
        *_as_warnings(_list_undone_promotion(before, after)),
        *asyncio.run(describe_new_routes(old, new, registry, is_draft=is_draft)),
        *describe_found_names(before, after, known),
        *describe_source_moves(before, after, match_parts(known, new), registry),
        *_as_warnings(of_features),
        *asyncio.run(describe_moved_logins(*sides)),
        *describe_lost_protection(*sides),
        *_as_warnings(describe_new_private_paths(before, after)),
    ]


def _list_undone_promotion(before: Config, after: Config) -> list[str]:
    """Asks the first store that knows of a promotion, because all workers have the same history."""
    for folder in find_stores(after.data_folder).values():
        with open_reader(folder) as reader:
            history = reader.query(read_history, 10_000)
            if warnings := reader.query(describe_undone_promotion, history, before, after, is_rollback=False):
                return warnings
    return []


def _as_warnings(texts: Iterable[str]) -> list[RouteNote]:
    return [{"route": "", "text": text, "is_serious": True} for text in texts]


def _next_command(name: str, moves: Mapping[str, str], running: PlanBasis, config: Config, *, can_apply: bool) -> str:
    """The command that applies this plan: `esb apply` for a running bus, else a start. When the running bus reads
    another file, the command that replaces it."""
    if running.running and running.file.resolve() != config.file.resolve():
        return f"mv {config.file} {os.path.relpath(running.file)}"
    if running.running and not can_apply:
        return "restart the bus: systemctl restart esb, or stop it and type esb run"
    if not running.running and running.config.needs_signatures_to_start:
        return f"esb approve {name[:12]}"
    words = [f"esb apply {name[:12]}", *(f"--move {old}={new}" for old, new in moves.items())]
    return " ".join(words) if can_apply else "esb run"


def count_waiting(folders: Sequence[Path]) -> dict[str, int]:
    """The backlog of each target in all stores."""
    sums: dict[str, int] = {}
    for folder in folders:
        for name, (rows, _) in query_store(folder, waiting_by_target).items():
            sums[name] = sums.get(name, 0) + rows
    return sums


def _count_orphaned(
    folders: Sequence[Path], sums: Mapping[str, int], before: Config, after: Config, moves: Mapping[str, str]
) -> list[OrphanedDeliveries]:
    """Counts the deliveries that still wait for each target which a configuration change removes."""
    gone = [name for name in before.targets if name not in after.targets and sums.get(name)]
    delivered = {
        name: sum(query_store(folder, count_duplicates, name, moves[name]) for folder in folders)
        for name in gone
        if name in moves
    }
    shown = partial(after.names.shown, "target")
    return [
        OrphanedDeliveries(shown(name), sums[name], shown(moves.get(name, "")), delivered.get(name, 0)) for name in gone
    ]


def _count_replayed_events(folders: Sequence[Path], config: Config) -> list[NewSubscription]:
    """New subscriptions that begin with earlier events, with the number of events that each gets as soon as the
    configuration runs."""
    sums = dict.fromkeys(subscription_specs(config), 0)
    if not sums:
        return []
    for folder in folders:
        with open_reader(folder) as reader:
            for item in sums:
                sums[item] += reader.query(topic_events.count_available, item)
    return [{"subscription": item.name, "topic": item.pattern, "events": n} for item, n in sums.items() if n]


def _count_unread_events(folders: Sequence[Path], before: Config, after: Config) -> Counter[str]:
    """The number of unread events of each removed subscription."""
    names = [{str(source.name) for _, source in local_subscriptions(config)} for config in (before, after)]
    removed = names[0] - names[1]
    counts = Counter[str]()
    if not removed:
        return counts
    for folder in folders:
        subscriptions = query_store(folder, topic_events.read_subscriptions)
        counts.update({item.name: item.lag for item in subscriptions if item.name in removed})
    return +counts


def impact_json(impact: Impact, names: Names = NO_NAMES) -> ImpactJson:
    fields: ImpactJson = to_builtins(impact)
    for group in fields["groups"]:
        group["route"] = names.shown("route", group["route"])
    for target in fields["targets"]:
        target["name"] = names.shown("target", target["name"])
    return {**fields, "counts": {kind: impact.counts.get(kind, 0) for kind in IMPACT_WORDS}}


def describe_warnings(response: PlanJson, how_to_move: str = "add --move {}=NAME") -> Iterator[str]:
    """The warnings of a plan. Serious ones begin with "! ". `how_to_move` gets the name of a removed target."""
    if response["refused"]:
        yield "! restart needed: esb cannot make this change while it runs"
    for note in sorted(response["notes"], key=lambda note: not note["is_serious"]):
        subject = f"route {note['route']} " if note["route"] else ""
        yield f"{'! ' * note['is_serious']}{subject}{note['text']}"
    for item in response["waiting"]:
        destination = (
            f"they are sent to {item['to']}"
            if item["to"]
            else f"they are held. To send them to another target, {how_to_move.format(item['target'])}"
        )
        waiting = counted(item["waiting"], "delivery waits", "deliveries wait")
        yield f"{waiting} for {item['target']}, which is removed: {destination}"
        if item["has"]:
            yield f"{item['has']} of them are not sent (superseded): {item['to']} has these messages already"
    for new in response["begins"]:
        about = f"subscription {new['subscription']} is new"
        yield f"{about}: it begins with the {counted(new['events'], 'stored event')} of {new['topic']}"
    for unread in response["events"]:
        name = unread["subscription"]
        text = f"! subscription {name} is removed and has {counted(unread['events'], 'unread event')}"
        yield f'{text}. If it was renamed, name = "{name}" keeps its position'
    yield from (f"! {line}" for line in response["leftovers"])
    if not response["exact"]:
        yield "! plugins have changed since esb was started: the effect of their code is not shown"
