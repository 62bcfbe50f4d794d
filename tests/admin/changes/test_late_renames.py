"""A `was` that is missing or late, and would make a route forget its recent messages, is refused."""

import asyncio
import time
from pathlib import Path

import pytest
from support.small_configs import HEAD, registry

from esb.admin.changes.findings import require_answers
from esb.cli.authoring.check import check_config
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.config.model import Config
from esb.errors import ConfigError
from esb.testing.harness import open_config_harness, write_config

WAS = 'was = "old"'
WAIVER = '[[waive]]\ncode = "W279"\nat = "route.new"\nreason = "sent long ago"\nuntil = 2030-12-31\n'


def configured(folder: Path, name: str, was: str = "", more: str = "", source: str = "in") -> Config:
    route = f'[route.{name}]\n{was}\nfrom = {{ memory = "{source}" }}\n'
    route += 'do = [{ read = "json" }]\nonce = "{body.id}"\n'
    text = f'{HEAD}[target.bank]\nmemory = "bank"\n{route}to = ["bank"]\n{more}'
    return load(write_config(folder, text, {}), registry())


async def pay(folder: Path, config: Config, *payments: int) -> int:
    """Runs the bus, and returns how many of these payments the bank gets."""
    async with open_config_harness(config, registry(), folder, clock=VirtualClock(time.time())) as bus:
        for payment in payments:
            await bus.send(next(iter(config.routes)), f'{{"id": {payment}}}')
        await bus.settled()
    return len(bus.targets["bank"].bodies)


async def test_a_late_was_is_refused_until_it_is_removed_or_waived(tmp_path: Path) -> None:
    await pay(tmp_path, configured(tmp_path, "old"), 1)
    await pay(tmp_path, configured(tmp_path, "new"), 2)

    with pytest.raises(ConfigError, match="W279.*would forget 1 "):
        await require_answers(configured(tmp_path, "new", WAS), registry())
    _, problems, _ = await asyncio.to_thread(check_config, tmp_path / "routes.toml", registry())
    assert [(problem.code, problem.severity) for problem in problems] == [("W279", "error")]

    assert await pay(tmp_path, configured(tmp_path, "new"), 2) == 0
    waived = configured(tmp_path, "new", WAS, WAIVER)
    assert await require_answers(waived, registry()) == []
    assert await pay(tmp_path, waived, 1) == 0
    assert await require_answers(configured(tmp_path, "new", WAS), registry()) == []


@pytest.mark.parametrize("has_run_idle", [False, True])
async def test_a_was_before_the_first_message_needs_no_answer(tmp_path: Path, has_run_idle: bool) -> None:
    await pay(tmp_path, configured(tmp_path, "old"), 1)
    if has_run_idle:
        await pay(tmp_path, configured(tmp_path, "new"))
    renamed = configured(tmp_path, "new", WAS)
    assert await require_answers(renamed, registry()) == []
    assert await pay(tmp_path, renamed, 1) == 0


async def test_a_rename_without_was_is_refused_while_it_would_lose_keys(tmp_path: Path) -> None:
    await pay(tmp_path, configured(tmp_path, "old"), 1)
    with pytest.raises(ConfigError, match='(?s)W279.*would forget 1 .*was = "old"'):
        await require_answers(configured(tmp_path, "new"), registry())
    assert await require_answers(configured(tmp_path, "new", more=WAIVER), registry()) == []
    assert await require_answers(configured(tmp_path, "old"), registry()) == []


@pytest.mark.parametrize(("payments", "source"), [((), "in"), ((1,), "other")], ids=["no keys", "other source"])
async def test_a_new_route_that_loses_no_keys_needs_no_answer(
    tmp_path: Path, payments: tuple[int, ...], source: str
) -> None:
    await pay(tmp_path, configured(tmp_path, "old"), *payments)
    assert await require_answers(configured(tmp_path, "new", source=source), registry()) == []
