"""`esb record`: writes the traffic of a route or target to a folder, without its personal data."""

import asyncio
import secrets
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Literal

import click

from esb.cli.client import record_view
from esb.cli.config_files import load_config
from esb.cli.options import config_option
from esb.cli.output import CommandError, print_next
from esb.cli.terminal import print_line
from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.pseudonyms import build_mask, load_key
from esb.config.specs.components import StepSpec
from esb.config.ways import ways_of
from esb.engine.register.naming import bind_offline
from esb.engine.routing.component_services import BusServices
from esb.errors import MessageError, StoreError, counted
from esb.plugin.registry import Registry
from esb.redaction import printable
from esb.testing.recordings.anonymizer import Anonymizer
from esb.testing.recordings.capture import Replacer, read_traffic
from esb.testing.recordings.folder import Recorded, Recording, write_recording

POLL_INTERVAL_S = 0.5


@click.command(epilog="Example: esb record erp --count 20 --replace Remark")
@click.argument("name", metavar="TARGET|ROUTE")
@click.option("-o", "--output", type=click.Path(path_type=Path), help="An empty folder. Default: fixtures/NAME.")
@click.option("--count", type=click.IntRange(1, 10_000), default=50, help="The number of messages.")
@click.option("--wait", is_flag=True, help="Record the next messages, not the last ones. Ctrl-C ends it early.")
@click.option("--replace", "replaced", multiple=True, metavar="FIELD", help="Also replace this field or path.")
@click.option("--keep", "exempt", multiple=True, metavar="FIELD", help="Do not replace this field or path.")
@click.option("--as-text", is_flag=True, help="Also record bodies in which no field can be found. Check them yourself.")
@config_option
def record(
    name: str,
    output: Path | None,
    count: int,
    wait: bool,
    replaced: tuple[str, ...],
    exempt: tuple[str, ...],
    as_text: bool,
    file: Path | None,
) -> None:
    """Save what the sources of a route received, or what a target got and answered, as files for `esb mock`. Personal
    data is replaced. If a route and a target have the same name, write route:NAME for the route."""
    config, registry = load_config(file)
    kind, name = _resolve(config, name)
    folder = output or Path("fixtures") / name
    if folder.exists() and (not folder.is_dir() or any(folder.iterdir())):
        raise CommandError(f"{folder} is not empty. Remove it, or name another folder with -o", 2)
    try:
        stored = bind_offline(config).names.stored(kind, name)
        traffic = (
            _wait_for(config, kind, stored, count) if wait else read_traffic(config.data_folder, kind, stored, 0, count)
        )
        key = load_key(config.data_folder) or secrets.token_bytes(32)
        anonymizer = Anonymizer(key, build_mask(config).hides, replaced, exempt)
        messages = asyncio.run(_anonymize(config, registry, _steps(config, kind, name), traffic, anonymizer, as_text))
        if not messages:
            cause = (
                ""
                if traffic
                else ". The store has none of its traffic. "
                "Old messages are deleted (see `retain`), and batches are not "
                "recorded. To record the next messages, add --wait"
            )
            raise CommandError(f"no message of {kind} {name} was recorded{cause}", 1)
        record_view(config, f"esb record {kind} {name}")
        write_recording(Recording(kind, name, messages), folder)
    except (StoreError, OSError) as error:
        raise CommandError(str(error), 3) from error
    print_line(f"{folder}: {len(messages)} of {len(traffic)} messages of {kind} {name}")
    fields = printable(", ".join(sorted(anonymizer.fields))) or "no field"
    print_line(f"replaced: {fields}. Read the files before you pass them on")
    print_next({"next": f"esb mock {folder}"})


def _resolve(config: Config, name: str) -> tuple[Literal["route", "target"], str]:
    if name in config.targets:
        return "target", name
    if (route := name.removeprefix("route:")) in config.routes:
        return "route", route
    known = ", ".join([*config.targets, *config.routes])
    raise CommandError(f"there is no target or route {name}. Choose one of {known}", 2)


def _wait_for(config: Config, kind: str, name: str, count: int) -> list[Recorded]:
    """Waits until a route or target has `count` new messages, or until Ctrl-C, and returns the messages."""
    since = time.time()
    print_line(f"waiting for {counted(count, 'message')}; Ctrl-C records the ones so far", err=True)
    with suppress(KeyboardInterrupt):
        while len(read_traffic(config.data_folder, kind, name, since, count)) < count:
            time.sleep(POLL_INTERVAL_S)
    return read_traffic(config.data_folder, kind, name, since, count)


def _steps(config: Config, kind: str, name: str) -> list[StepSpec]:
    """The steps that may have read or written the bodies, the most likely first."""
    if kind == "route":
        return list(config.routes[name].do)
    steps = list(reversed(config.targets[name].do))
    for route in config.routes.values():
        for way in ways_of(route, config.targets):
            if way.to.target == name:
                steps += reversed(way.before)
    return steps


async def _anonymize(
    config: Config,
    registry: Registry,
    steps: list[StepSpec],
    traffic: list[Recorded],
    anonymizer: Anonymizer,
    as_text: bool,
) -> list[Recorded]:
    """Replaces the personal data in recorded messages, and returns them. Messages for which that fails are left out,
    and their number is printed with the reason.
    """
    messages: list[Recorded] = []
    left_out: Counter[str] = Counter()
    async with BusServices(config, registry, SystemClock()) as services:
        replacer = Replacer(anonymizer, services, steps, as_text=as_text)
        for item in traffic:
            replacer.learn(item)
        for item in traffic:
            try:
                messages.append(replacer.replace(item))
            except MessageError as error:
                left_out[str(error)] += 1
    for reason, number in left_out.items():
        print_line(
            f"! {number} left out: {reason}{'' if as_text else '. To record them anyway, add --as-text'}", err=True
        )
    return messages
