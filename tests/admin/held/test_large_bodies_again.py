"""A body that is a file of the store is whole in every replay, edit and release."""

import base64
from pathlib import Path
from typing import Any

import pytest
from support.encryption import encrypting
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import edit_held, release_held
from esb.dry_run.impact import impact_on
from esb.features.replay.handlers import preview_replay, show_replay, start_replay
from esb.testing.harness import Harness, open_harness

LARGE = b'{"pay":"100.00","text":"%b"}' % (b"x" * 70_000)
EDITED = LARGE.replace(b"100.00", b"200.00")
UNREAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.other]
memory = "other"
[route.pay]
from = { memory = "in" }
to = ["erp"]
"""
READ = UNREAD + 'do = [{ read = "json" }]'
ALL = {"all": True, "actor": "ann", "why": "test"}


async def refuse(bus: Harness) -> str:
    bus.targets["erp"].answer("422")
    await bus.send("pay", LARGE)
    await bus.settled()
    [delivery] = bus.targets["erp"].received
    bus.targets["erp"].forget()
    return delivery.id


async def replay(bus: Harness, **request: Any) -> None:
    control = create_control_bus(bus.bus)
    await start_replay(control, {"name": "one", "wait": "1000d", **ALL, **request})

    async def has_ended() -> bool:
        await bus.advance(0.1)
        return (await show_replay(control, {"name": "one"}))["phase"] != "running"

    await until(has_ended)


@pytest.mark.slow
@pytest.mark.parametrize(("through", "target"), [("now", "erp"), ("now", "other"), ("sent", "erp")])
async def test_a_replay_sends_the_body_that_no_step_reads(tmp_path: Path, through: str, target: str) -> None:
    async with open_harness(UNREAD, folder=tmp_path) as bus:
        await refuse(bus)
        await bus.apply_config(UNREAD.replace('["erp"]', f'["{target}"]'))
        await replay(bus, kind="dead", through=through)
        assert bus.targets[target].bodies == [LARGE]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["dead", "quarantine"])
@pytest.mark.parametrize("is_replayed", [False, True])
async def test_an_edited_body_is_sent_whole(tmp_path: Path, kind: str, is_replayed: bool) -> None:
    async with open_harness(READ + '\nbad = "quarantine"', folder=tmp_path) as bus:
        name = await refuse(bus) if kind == "dead" else (await bus.send("pay", LARGE[:-1])).id
        await bus.apply_config(UNREAD)
        control = create_control_bus(bus.bus)
        await edit_held(control, {"kind": kind, "id": name, "body": base64.b64encode(EDITED).decode(), **ALL})
        if is_replayed:
            await replay(bus, kind=kind, through="sent" if kind == "dead" else "now")
        else:
            await release_held(control, {"kind": kind, **ALL})
        await until(lambda: bus.targets["erp"].bodies)
        assert bus.targets["erp"].bodies == [EDITED]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "through", "is_encrypted"),
    [(UNREAD, "now", False), (READ, "now", False), (UNREAD, "sent", False), (READ, "now", True)],
    ids=range(4),
)
async def test_a_replay_does_not_send_a_damaged_body(
    tmp_path: Path, config: str, through: str, is_encrypted: bool
) -> None:
    async with open_harness(encrypting(config, tmp_path) if is_encrypted else config, folder=tmp_path) as bus:
        await refuse(bus)
        for file in bus.bus.store.bodies.folder.iterdir():
            file.write_bytes(EDITED)
        await replay(bus, kind="dead", through=through)
        assert bus.targets["erp"].bodies == []
        shown = await preview_replay(create_control_bus(bus.bus), {"kind": "dead", "through": through})
        assert "damaged body" in shown["deliveries"][0]["details"][0]


async def test_a_plan_finds_no_change_when_only_one_configuration_reads_the_body(tmp_path: Path) -> None:
    async with open_harness(UNREAD, folder=tmp_path) as bus:
        await refuse(bus)
        before = bus.bus.config, bus.bus.registry
        await bus.apply_config(UNREAD + 'keys = { size = "{size(raw)}" }')
        after = bus.bus.config, bus.bus.registry
        impact = await impact_on([bus.bus.store.folder], 10, before, after, frozenset({"pay"}))
    assert (impact.same, impact.groups) == (1, [])
