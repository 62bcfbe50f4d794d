"""A stored configuration that this release cannot run still counts for what it has stored."""

from contextlib import AbstractAsyncContextManager
from pathlib import Path

from support.earlier_configs import EARLIER_FORMAT, rewrite_stored

from esb.admin.changes.applying import begin
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.register.naming import REGISTER_OWNER
from esb.engine.store.sqlite import cursor_table
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

NORTH = '{ file = "north" }'
SOUTH = '{ file = "south" }'
CONFIG = f"""esb = 2
defaults.owner = "tests@example.org"
target.out.memory = "out"
[route.r]
from = [{NORTH}, {SOUTH}]
do = [{{ read = "json" }}, {{ set = {{ "body.rate" = "1" }} }}, {{ write = "json" }}]
to = ["out"]
"""


def running(folder: Path, text: str, clock: VirtualClock) -> AbstractAsyncContextManager[Harness]:
    registry = load_plugins()
    return open_config_harness(load(write_config(folder, text, {}), registry), registry, folder, clock=clock)


async def test_a_waiting_delivery_is_sent_with_its_stored_id_and_bytes(tmp_path: Path) -> None:
    clock = VirtualClock()
    async with running(tmp_path, CONFIG, clock) as bus:
        bus.targets["out"].answer("503")
        await bus.send("r", "{}")
        await bus.settled()
        [attempt] = bus.targets["out"].received
    rewrite_stored(tmp_path / "var", *EARLIER_FORMAT)
    async with running(tmp_path, CONFIG.replace('"1"', '"2"'), clock) as bus:
        assert await bus.run_until_done(3600)
        assert [(item.id, item.body) for item in bus.targets["out"].taken] == [(attempt.id, b'{"rate":1}')]


async def test_the_sources_of_a_store_without_a_register_keep_their_numbers(tmp_path: Path) -> None:
    clock = VirtualClock()
    async with running(tmp_path, CONFIG, clock) as bus:
        await begin(bus.bus)
        await bus.bus.store.write(lambda transaction: cursor_table.delete(transaction.db, REGISTER_OWNER, ""))
    rewrite_stored(tmp_path / "var", *EARLIER_FORMAT)
    async with running(tmp_path, CONFIG.replace(f"{NORTH}, {SOUTH}", f"{SOUTH}, {NORTH}"), clock) as bus:
        assert bus.bus.config.source_numbers == {"r": (1, 0)}
