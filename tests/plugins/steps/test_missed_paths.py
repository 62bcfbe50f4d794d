"""A step that hides values holds a message that has the field of its path in another place or spelling."""

import json

import pytest
from support.held_items import found

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import show_held
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "a"
secrets.field-key = "file:key"
target.out.memory = "out"
target.other.memory = "other"
[route.a]
from.memory = "a"
do = [{{ read = "{format}" }}, {steps}]
to = {to}
"""
KEY = {"key": "a-key-that-only-the-tests-ever-use-"}
NESTED = '{"id": 1, "account": {"iban": "Ann"}}'


def open_route(steps: str, format: str = "json", to: str = '["out"]', more: str = ""):
    return open_harness(CONFIG.format(format=format, steps=steps, to=to) + more, files=KEY)


async def is_held(bus, body: str) -> bool:
    await bus.send("a", body, can_reject=False)
    await bus.settled()
    held = await found(bus.bus.store, "quarantine")
    assert all("stays readable" in item.reason and "Ann" not in item.reason for item in held)
    assert bool(held) != bool(bus.targets["out"].bodies)
    return bool(held)


@pytest.mark.parametrize("step", ["encrypt", "tokenize", "hash", "remove"])
async def test_each_step_holds_a_field_in_another_place_and_names_its_path(step: str) -> None:
    async with open_route(f'{{ {step} = ["body.iban"] }}, {{ write = "json" }}') as bus:
        assert await is_held(bus, NESTED)
        [item] = await found(bus.bus.store, "quarantine")
        assert "body.account.iban" in str(
            await show_held(create_control_bus(bus.bus), {"kind": "quarantine", "ids": [item.id]})
        )


PATHS = {
    "letter case": (["body.order.holder"], "json", '{"order": {"Holder": "Ann"}}', True),
    "case of a parent": (["body.order.holder"], "json", '{"Order": {"holder": "Ann"}}', True),
    "separators": (["body.card_holder"], "json", '{"cardHolder": "Ann"}', True),
    "one item": (["body.order.holder"], "json", '{"order": [{"holder": "Bob"}, {"HOLDER": "Ann"}]}', True),
    "rows": (["body.holder"], "csv", "id,holder\n1,Ann\n", True),
    "root": (["body.holder"], "xml", "<a><holder>Ann</holder></a>", True),
    "attribute": (["body.a.holder"], "xml", '<a holder="Ann"><b>1</b></a>', True),
    "absent": (["body.order.holder"], "json", '{"order": {"name": "Ann"}}', False),
    "empty": (["body.holder"], "json", '{"order": {"holder": ""}}', False),
    "reached": (["body.holder"], "json", '{"holder": "Bob", "bank": {"holder": "Ann"}}', False),
    "both paths": (["body.holder", "body.order.Holder"], "json", '{"order": {"Holder": "Ann"}}', False),
    "its object": (["body.holder", "body.order"], "json", '{"order": {"holder": "Ann"}}', False),
    "another item": (["body.a[kind=card].holder"], "json", '{"a": [{"kind": "shop", "holder": "Ann"}]}', False),
}


@pytest.mark.parametrize(("paths", "format", "body", "holds"), PATHS.values(), ids=PATHS)
@pytest.mark.soak(ci_step=3)
async def test_only_a_name_that_no_path_covers_holds(paths: list[str], format: str, body: str, holds: bool) -> None:
    async with open_route(f'{{ hash = {json.dumps(paths)} }}, {{ write = "{format}" }}', format) as bus:
        assert await is_held(bus, body) == holds


WRITE = '{ write = "json" }'
OTHER = '["out", { target = "other", do = [{ remove = ["body.account"] }] }]'
WAIVER = '[[waive]]\ncode = "W481"\nat = "route.a"\ndoubt = "missed-path"\nreason = "our own account"\n'
ROUTES = {
    "a later step": (f'{{ hash = ["body.account.iban"] }}, {WRITE}', '["out"]', "", False),
    "a step with if": (f'{{ remove = ["body.account"], if = "body.id == 2" }}, {WRITE}', '["out"]', "", True),
    "a step of another target": ("", OTHER, "", True),
    "a waiver": (WRITE, '["out"]', WAIVER, False),
}


@pytest.mark.parametrize(("steps", "to", "more", "holds"), ROUTES.values(), ids=ROUTES)
async def test_another_step_on_the_same_way_may_hide_the_field(steps: str, to: str, more: str, holds: bool) -> None:
    async with open_route(f'{{ remove = ["body.iban"] }}, {steps}', to=to, more=more) as bus:
        assert await is_held(bus, NESTED) == holds


async def test_the_steps_of_one_target_count_together() -> None:
    steps = f'{{ remove = ["body.iban"] }}, {{ hash = ["body.account.iban"] }}, {WRITE}'
    async with open_route("", to=f'[{{ target = "out", do = [{steps}] }}]') as bus:
        assert not await is_held(bus, NESTED)
