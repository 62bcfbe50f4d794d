"""A target's "not found" is no empty message for a step or route that has no `miss`."""

from pathlib import Path

import pytest
from support import held_items
from support.message_outcomes import balanced, fate

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.plugin.targets import Reply
from esb.testing.harness import open_harness

HEAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.files]
read_file = "files"
name = "a.txt"
[target.out]
memory = "out"
[route.fetch]
from = { memory = "in" }
"""
RESPONSE = HEAD + 'to = [{ target = "files", response = "route:forward" }]\n[route.forward]\nfrom = { route = true }\n'


async def test_a_missing_file_is_a_dead_letter_and_its_release_reads_it_again(tmp_path: Path) -> None:
    (tmp_path / "files").mkdir()
    async with open_harness(RESPONSE + 'to = ["out"]', folder=tmp_path, real=["files"]) as bus:
        await bus.send("fetch", "{}")
        await bus.settled()
        (letter,) = await held_items.found(bus.bus.store, "dead")
        assert letter.reason.startswith("not found, so there is no response for route forward. Read source.status")
        (tmp_path / "files/a.txt").write_text("late")
        await release_held(create_control_bus(bus.bus), {"kind": "dead", "ids": [letter.id]})
        await bus.settled()
        assert bus.targets["out"].bodies == [b"late"]
        assert await balanced(bus)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("route", "reply", "passed"),
    [
        ('to = ["out"]', Reply(status=404, body=b"null"), []),
        ('to = ["out"]', Reply(status=204), [b""]),
        ('to = ["out"]', Reply(status=404, body=b"no such order"), [b"no such order"]),
        ("""cases = [{ when = 'source.status == 404', to = ["out"] }]""", Reply(status=404), [b""]),
    ],
)
async def test_a_route_gets_not_found_only_with_content_or_if_it_reads_the_status(
    route: str, reply: Reply, passed: list[bytes]
) -> None:
    async with open_harness(RESPONSE + route) as bus:
        bus.targets["files"].answer(reply)
        await bus.send("fetch", "{}")
        await bus.settled()
        assert bus.targets["out"].bodies == passed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "reason"),
    [
        ("""loop = "files", while = 'local.a.state == "running"', most = 1""", "files: not found"),
        ("""loop = "files", while = 'false', most = 1""", "files: not found"),
        ("""loop = "files", while = 'local.a != null', most = 1""", ""),
        ('saga = [{ ask = "files" }]', "undone: files failed: not found"),
    ],
)
async def test_a_step_does_not_go_on_with_nothing(step: str, reason: str) -> None:
    async with open_harness(f'{HEAD}do = [{{ read = "json" }}, {{ {step}, into = "local.a" }}]\nto = ["out"]') as bus:
        bus.targets["files"].answer(Reply(status=404))
        accepted = await bus.send("fetch", "{}")
        await bus.settled()
        assert await fate(bus, accepted.id) == ("quarantined" if reason else "done", reason)
