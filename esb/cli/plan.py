"""`esb plan`: shows what the configuration on disk would change."""

from __future__ import annotations

import asyncio
import logging
import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from msgspec import Struct, to_builtins

from esb.cli.config_files import load_config
from esb.cli.offline_store import read_other_nodes
from esb.cli.options import config_option, table_options
from esb.cli.output import (
    CommandError,
    print_next,
    print_other_nodes,
    print_outdated,
    print_response,
    print_table,
)
from esb.cli.running_config import PlanBasis, open_running_config
from esb.cli.terminal import print_line
from esb.config.locations import read_companion_files
from esb.config.model import Config
from esb.config.sections.topics import local_subscriptions
from esb.config.tools.affected_routes import affected_routes, affected_targets
from esb.config.tools.diff import compare_configs, compare_files
from esb.errors import ConfigError, StoreError
from esb.ingress.topic_subscriptions import subscription_specs
from esb.plugin.registry import Registry
from esb.redaction import printable
from esb.routing.dry_run.impact import DifferenceKind, Impact, impact_on
from esb.routing.stateful.part_reader import MAX_CHUNK_PARTS
from esb.store import open_reader
from esb.store.operator.config_history import requested_plan
from esb.store.operator.retarget import count_duplicates
from esb.store.outbox import topic_events
from esb.store.outbox.engine_queries import waiting_by_target
from esb.store.sqlite.locations import find_stores

IMPACT_WORDS: Mapping[DifferenceKind, str] = {
    "fails": "now fail", "passes": "no longer fail", "elsewhere": "go to other targets", "body": "change body",
    "otherwise": "have other differences",
}  # fmt: skip
"""The changes in the outcome of messages, in words."""

EFFECT_WORDS = {"refuse": "restart needed"}
"""The effects of a change that are printed in other words than `--json` has."""

MAX_SHOWN = 20
"""Groups of changed messages that are printed."""


class OrphanedDeliveries(Struct, frozen=True):
    """Deliveries that wait for a removed target. They move to the target `to`, or wait for a person where it is "".
    `has` of them end, because that target already has their messages."""

    target: str
    waiting: int
    to: str = ""
    has: int = 0


@click.command(epilog="Example: esb plan; esb plan --last 500 --json")
@click.option(
    "--last", type=click.IntRange(0), default=5000, help="The number of newest messages to test the change with."
)
@click.option(
    "--move",
    "moves",
    multiple=True,
    metavar="OLD=NEW",
    help="Send deliveries that wait for the removed target OLD to NEW.",
)
@config_option
@table_options
def plan(last: int, moves: tuple[str, ...], file: Path | None, as_json: bool) -> None:
    """Show what the configuration on disk would change: every difference to the running one, whether a restart is
    needed, and the effect on the last messages. Nothing is stored or sent."""
    config, registry = load_config(file)
    with open_running_config(file, config, registry) as running:
        response = build_plan(running, config, registry, last, parse_moves(moves, running.config, config))
    print_response(response, as_json, _print_plan)
    print_next(response)


def parse_moves(moves: Sequence[str], before: Config, after: Config) -> dict[str, str]:
    """The new target for each removed one, from `--move`. Ends with 2 when the old target still exists or the new one
    does not."""
    targets: dict[str, str] = {}
    for move in moves:
        old, _, new = move.partition("=")
        if not new:
            raise CommandError(f"C431 --move {move}: write --move {old}=NAME; there is {', '.join(after.targets)}", 2)
        if old not in before.targets or old in after.targets:
            gone = ", ".join(name for name in before.targets if name not in after.targets) or "none"
            raise CommandError(f"C430 --move {move}: {old} is not a removed target; removed targets: {gone}", 2)
        if new not in after.targets:
            raise CommandError(f"C431 --move {move}: there is no target {new}; there is {', '.join(after.targets)}", 2)
        targets[old] = new
    return targets


def build_plan(
    running: PlanBasis, config: Config, registry: Registry, last: int, moves: Mapping[str, str]
) -> dict[str, Any]:
    """The whole response: changes, backlog, impact and hash."""
    files = compare_files(read_companion_files(running.config), read_companion_files(config))
    differences = [*compare_configs(running.config, config), *files]
    folders = list(find_stores(config.data_folder).values())
    try:
        with silence_logging():
            routes = affected_routes(running.config, config, files_changed=bool(files))
            before, after = (running.config, running.registry), (config, registry)
            impact = asyncio.run(impact_on(folders, last, before, after, routes))
        sums = _count_waiting(folders)
        left, unread = (
            _count_orphaned(folders, sums, running.config, config, moves),
            _count_unread_events(folders, running.config, config),
        )
        begins = _count_replayed_events(folders, config)
    except ConfigError as error:
        raise CommandError(str(error), 2) from error
    except StoreError as error:
        raise CommandError(f"{error.code} {error}", 3) from error
    names = sorted(affected_targets(running.config, config, files_changed=bool(files)))
    others = [{"target": name, "waiting": sums[name]} for name in names if sums.get(name)]
    is_same = running.config.hash == config.hash
    refused = any(change.how == "refuse" for change in differences)
    can_apply = running.running and not refused
    if moves and not can_apply:
        why = "this change needs a restart" if running.running else "the bus is stopped"
        raise CommandError(f"C455 --move: {why}; a start parks the waiting deliveries, only esb apply can move them", 2)
    name = requested_plan(running.config, config, moves).hash
    return {
        "running": running.config.hash, "wanted": config.hash, "exact": running.exact,
        "changes": to_builtins(differences), "waiting": to_builtins(left), "begins": begins,
        "events": [{"subscription": name, "events": number} for name, number in unread.items()], "as_planned": others,
        "impact": _impact_json(impact), "hash": None if is_same else name,
        "next": "esb status" if is_same else _next_command(name, moves, running, config, can_apply=can_apply),
        "refused": running.running and refused, "others": read_other_nodes(config.data_folder),
    }  # fmt: skip


def _next_command(name: str, moves: Mapping[str, str], running: PlanBasis, config: Config, *, can_apply: bool) -> str:
    """The command that applies this plan: `esb apply` for a running bus, else a start. When the running bus reads
    another file, the command that replaces it."""
    if running.running and running.file.resolve() != config.file.resolve():
        return f"mv {config.file} {os.path.relpath(running.file)}"
    words = [f"esb apply {name[:12]}", *(f"--move {old}={new}" for old, new in moves.items())]
    return " ".join(words) if can_apply else "esb run"


@contextmanager
def silence_logging() -> Iterator[None]:
    """Disables logging during the block. Errors of replayed messages are part of the response and were logged when the
    messages arrived."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(before)


def _count_waiting(folders: Sequence[Path]) -> dict[str, int]:
    """The backlog of each target in all stores."""
    sums: dict[str, int] = {}
    for folder in folders:
        with open_reader(folder) as reader:
            for name, (rows, _) in reader.query(waiting_by_target).items():
                sums[name] = sums.get(name, 0) + rows
    return sums


def _count_orphaned(
    folders: Sequence[Path], sums: Mapping[str, int], before: Config, after: Config, moves: Mapping[str, str]
) -> list[OrphanedDeliveries]:
    """The backlog of removed targets."""
    gone = [name for name in before.targets if name not in after.targets and sums.get(name)]
    delivered = dict.fromkeys(gone, 0)
    for folder in folders:
        with open_reader(folder) as reader:
            for name in gone:
                delivered[name] += reader.query(count_duplicates, name, moves[name]) if name in moves else 0
    return [OrphanedDeliveries(name, sums[name], moves.get(name, ""), delivered[name]) for name in gone]


def _count_replayed_events(folders: Sequence[Path], config: Config) -> list[dict[str, Any]]:
    """New subscriptions that begin with earlier events, with the number of events that each gets as soon as the
    configuration runs."""
    sums = dict.fromkeys(subscription_specs(config), 0)
    for folder in folders if sums else ():
        with open_reader(folder) as reader:
            for item in sums:
                sums[item] += reader.query(topic_events.count_available, item)
    return [{"subscription": item.name, "topic": item.pattern, "events": n} for item, n in sums.items() if n]


def _count_unread_events(folders: Sequence[Path], before: Config, after: Config) -> Counter[str]:
    """The number of unread events of each removed subscription."""
    names = [{str(source.name) for _, source in local_subscriptions(config)} for config in (before, after)]
    removed, counts = names[0] - names[1], Counter[str]()
    for folder in folders if removed else ():
        with open_reader(folder) as reader:
            counts.update(
                {item.name: item.lag for item in reader.query(topic_events.read_subscriptions) if item.name in removed}
            )
    return +counts


def _impact_json(impact: Impact) -> dict[str, Any]:
    return {**to_builtins(impact), "counts": {kind: impact.counts.get(kind, 0) for kind in IMPACT_WORDS}}


def _print_plan(response: Any) -> None:
    if response["hash"] is None:
        print_line("nothing changes: this configuration is running", err=True)
        return
    if not response["changes"]:
        print_line("only the text of the configuration changes, not its effect", err=True)
    print_table(
        [
            [EFFECT_WORDS.get(item["how"], item["how"]), item["kind"], item["name"], item["said"]]
            for item in response["changes"]
        ],
        ["how", "what", "name", "change"],
    )
    if response["refused"]:
        print_line("! restart needed: esb cannot make this change while it runs")
    for item in response["waiting"]:
        destination = (
            f"they are sent to {item['to']}"
            if item["to"]
            else (f"they are parked; --move {item['target']}=NAME sends them to another target")
        )
        print_line(f"{item['waiting']} deliveries wait for {item['target']}, which is removed: {destination}")
        if item["has"]:
            print_line(f"{item['has']} of them are not sent (superseded): {item['to']} has these messages already")
    for item in response["begins"]:
        about = f"subscription {item['subscription']} is new"
        print_line(f"{about}: it begins with the {item['events']} stored events of {item['topic']}")
    for item in response["events"]:
        name = item["subscription"]
        text = f"! subscription {name} is removed and has {item['events']} unread events"
        print_line(f'{text}; if it was renamed, name = "{name}" keeps its position')
    if not response["exact"]:
        print_line("! plugins have changed since esb was started: the effect of their code is not shown")
    print_impact(response["impact"])
    print_outdated(response["as_planned"], when=" after esb apply")
    print_other_nodes(response["others"], "esb plan")


def print_impact(impact: Any) -> None:
    """Prints "37 of 5000 go elsewhere, 12 change body, 3 now fail", then each group with examples."""
    changes = [f"{n} {IMPACT_WORDS[kind]}" for kind, n in impact["counts"].items() if n]
    if not impact["looked"]:
        print_line("no stored message to test the change with")
        return
    print_line(f"of the last {impact['looked']} messages {', '.join(changes) or 'none would change'}")
    for name, why in (
        ("bare", "were not tested: their bodies are deleted"),
        ("untried", "were not tested: one of the two configurations does not run their route here"),
        ("cut", f"have many parts: only the first ones were compared, {MAX_CHUNK_PARTS} at most"),
        ("unknown", "were not tested: the change sends requests to another system, whose replies are not known"),
    ):
        if impact[name]:
            print_line(f"{impact[name]} {why}")
    groups = sorted(impact["groups"], key=lambda group: -group["count"])
    for group in groups[:MAX_SHOWN]:
        about = f"route {group['route']} ({group['owner']}): {printable(group['what'])}"
        print_line(f"{group['count']} {IMPACT_WORDS[group['kind']]}, {about}")
        for line in group["details"]:
            print_line(f"    {line}")
        print_line(f"    for example {' '.join(group['examples'])}")
    if len(groups) > MAX_SHOWN:
        print_line(f"and {len(groups) - MAX_SHOWN} more groups; --json shows all")
