"""A user whose configuration this release refuses gets to a running bus by following what esb prints."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest
from support.command_bus import CommandBus
from support.earlier_configs import EARLIER_FORMAT, rewrite_stored
from support.releases import RELEASE_1_0, unpack_source
from support.waiting import block_until

from esb.config.loader import load
from esb.config.locations import reject_files
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
name = "shop"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
order_by = "none"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { set = { "body.each" = 'body.total / body.qty' } }, { write = "json" }]
to = ["out"]
[route.lines]
from = { memory = "lines" }
do = [{ read = "json" }, { resequence = "{body.n}", gap = "1h" }, { write = "json" }]
to = ["out"]
"""
SIGNED = CONFIG.replace("[defaults]", 'approve = 2\napprovers = "a"\n[auth.a]\napi-key = "file:approvers"\n[defaults]')
REFUSED_TODAY = {
    "format": EARLIER_FORMAT,
    "expression": ("body.total / body.qty", 'formatDate(now, "dd.MM.yyyy")'),
    "key of the bus": ('name = "shop"', 'name = "shop"\ncolour = "red"'),
}
"""Changes that an earlier release may have run."""


@contextmanager
def running_1_0(bus: CommandBus, source: Path) -> Iterator[None]:
    command = [sys.executable, "-c", "from esb.cli import main; main()", "run"]
    process = subprocess.Popen(command, cwd=bus.folder, env={**os.environ, "PYTHONPATH": str(source)})

    def is_running() -> bool:
        with patch("esb.cli.connection._require_release"):
            return bus.runs()

    try:
        block_until(lambda: (bus.folder / "var" / "admin.sock").exists() and is_running())
        yield
    finally:
        process.terminate()
        assert process.wait(60) == 0


def read_sent(bus: CommandBus) -> list[object]:
    return sorted((json.loads(file.read_text()) for file in bus.folder.glob("out/[!.]*")), key=str)


def read_next(output: str) -> list[str]:
    """The words of the command that esb advises."""
    [command] = re.findall(r"(?m)^\s*next: .*?esb (\w[^;(]*?)(?: -f \S+)?(?:;.*| \(each with .*)?$", output)
    return shlex.split(command)


def test_the_printed_steps_lead_from_the_refusal_to_the_delivery_of_what_1_0_had_open(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    bus = CommandBus(tmp_path, CONFIG.replace(*EARLIER_FORMAT))
    with running_1_0(bus, unpack_source(RELEASE_1_0, tmp_path_factory.mktemp("source"))):
        (tmp_path / "routes.toml").write_text(CONFIG)  # this release sends with it
        order = bus.accepted_by_any_release("orders", '{"total": 10, "qty": 4}')
        bus.accepted_by_any_release("lines", '{"n": 2}')
        block_until(lambda: read_sent(bus) == [{"total": 10, "qty": 4, "each": 2}])
        for refused in (bus.call("held"), bus.post("orders", '{"total": 1, "qty": 1}')):
            assert (refused.exit_code, "S723" in refused.output) == (1, True)
    (tmp_path / "routes.toml").write_text(CONFIG.replace(*EARLIER_FORMAT))

    refusal = bus.call("run")
    assert refusal.exit_code == 2
    assert re.search(r"E106 .* write esb = 2, then run esb plan --upgrade", refusal.output)
    (tmp_path / "routes.toml").write_text(CONFIG)
    plan = bus.call("plan", "--upgrade").output
    assert "each: 2.5, was 2" in plan
    assert "If you type times without an offset" in plan
    assert "route lines: 0 open groups and 1 waiting message" in plan
    assert read_next(plan) == ["run"]

    with bus.running():
        bus.accepted("lines", '{"n": 1}')
        block_until(lambda: "esb held" in bus.call("status").output)
        shown = bus.call(*read_next(bus.call("held").output)).output
        assert "continue it with the running configuration" in shown
        assert bus.call(*read_next(shown)).exit_code == 0
        block_until(lambda: read_sent(bus)[:2] == [{"n": 1}, {"n": 2}])
        assert "the one that accepted it cannot run" in bus.call("explain", order).output
        rollback = bus.call("rollback")
        assert (rollback.exit_code != 0, "E106" in rollback.output) == (True, True)


def stop_before_upgrade(folder: Path, text: str, change: tuple[str, str]) -> CommandBus:
    """A stopped bus whose last configuration had this change."""
    bus = CommandBus(folder, text)
    with bus.running():
        bus.accepted("orders", '{"total": 10, "qty": 4}')
    rewrite_stored(folder / "var", *change)
    (folder / "routes.toml").write_text(text.replace('file = "out"', 'file = "elsewhere"'))
    return bus


@pytest.mark.parametrize("change", REFUSED_TODAY)
def test_a_start_asks_for_the_signatures_of_a_configuration_that_cannot_run(
    change: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "approvers").touch(0o600)
    keys = [CommandBus(tmp_path, SIGNED).call("key", "new", "a", name).stdout.strip() for name in ("ann", "bob")]
    bus = stop_before_upgrade(tmp_path, SIGNED, REFUSED_TODAY[change])
    (tmp_path / "routes.toml").write_text(CONFIG)  # it would drop the signatures too

    def refuse_start() -> list[str]:
        refusal = bus.call("run")
        assert (refusal.exit_code, "lacks signatures" in refusal.output) == (2, True)
        return read_next(refusal.output)

    approve = read_next(bus.call(*refuse_start()).output)
    monkeypatch.setenv("ESB_KEY", "nobody.at-all")
    assert bus.call(*approve).exit_code != 0
    monkeypatch.setenv("ESB_KEY", keys[0])
    assert [bus.call(*approve).exit_code for _ in range(2)] == [0, 0]
    refuse_start()
    monkeypatch.setenv("ESB_KEY", keys[1])
    assert read_next(bus.call(*approve).output) == ["run"]
    with bus.running():
        assert bus.json("status")["problems"] == []


def test_the_last_good_configuration_is_refused_if_it_cannot_run(tmp_path: Path) -> None:
    bus = stop_before_upgrade(tmp_path, CONFIG, EARLIER_FORMAT)
    assert "esb plan --upgrade" in bus.call("plan").output
    assert bus.call("approve", "12345678").exit_code != 0
    (tmp_path / "routes.toml").write_text(CONFIG.replace('to = ["out"]', 'to = ["nowhere"]'))
    refusal = bus.call("run", "--last-good")
    assert refusal.exit_code == 2
    assert re.search(r"(?s)E206 .*E106 not started.*esb check", refusal.output)


def test_files_that_were_rolled_back_do_not_start_until_they_are_edited(tmp_path: Path) -> None:
    bus = stop_before_upgrade(tmp_path, CONFIG, EARLIER_FORMAT)
    reject_files(load(tmp_path / "routes.toml", load_plugins()), "it was rolled back")
    refusal = bus.call("run")
    assert refusal.exit_code == 2
    assert re.search(r"(?s)rolled back.*E106 not started.*edit the files", refusal.output)
    (tmp_path / "routes.toml").write_text(CONFIG)
    with bus.running():
        assert bus.json("status")["problems"] == []
