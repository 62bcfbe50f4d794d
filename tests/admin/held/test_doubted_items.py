"""An item that is held for a doubt names its cure, stays until somebody decides, and is released with its group."""

import shlex

import pytest
from msgspec.structs import replace
from support.doubtful_messages import EXAMPLES, JSON, SPLIT, TOTALS, WRITE, Example

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.dead_letter_commands import release_held, show_held
from esb.redaction import hide_quoted
from esb.testing.harness import open_harness

CSV = '{ read = "csv" }'
MARKS = Example(['{ read = "csv", delimiter = ";" }', SPLIT, WRITE], "a;b\nx;1.250\n")
MARKS_HINT = 'write decimal = "," and types = { b = "decimal" } at the read'
ALL = {"kind": "held", "all": True}
AS_INTEGER = '{ set = { "body.n" = "int(body.a)" } }'


async def send(harness, *bodies):
    for body in bodies:
        await harness.send("r", body)
    await harness.settled()


async def list_held(harness):
    query = "SELECT reason FROM message WHERE state = 'quarantined' ORDER BY id"
    return await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(query)])


async def test_the_line_and_the_shown_command_release_all_items_of_one_cause():
    async with open_harness(MARKS.config()) as harness:
        control = create_control_bus(harness.bus)
        await send(harness, MARKS.body, "a;b\ny;2.500\nz;3.750\n")
        first, *_ = (await show_held(control, ALL))["letters"]
        advice, command = first["next"].split("; or ")[0].split(": ", 1)
        assert "esb apply" in advice
        assert shlex.split(command) == ["esb", "held", "release", "--group", first["group"]]
        await harness.apply_config(MARKS.config().replace('";"', '";", decimal = ",", types = { b = "decimal" }'))
        await release_held(control, {"kind": "held", "group": first["group"]})
        await harness.settled()
        assert (await list_held(harness), len(harness.targets["out"].bodies)) == ([], 3)


async def test_the_shown_command_for_a_parked_delivery_processes_its_group_again():
    example = EXAMPLES["a delivery is sent after"]
    async with open_harness(example.config()) as harness:
        await harness.send("r", example.body, about=example.about)
        await harness.advance(3)
        [shown] = (await show_held(create_control_bus(harness.bus), ALL))["letters"]
    command = shown["next"].split("; or ")[0].split(": ", 1)[1]
    assert shlex.split(command) == ["esb", "held", "replay", "--group", shown["group"], "--through", "now"]


async def test_a_reader_without_the_right_to_values_gets_the_whole_hint():
    async with open_harness(MARKS.config()) as harness:
        control = create_control_bus(harness.bus)
        await send(harness, "a;b\nMeier;7.250\n")
        [again] = (await release_held(control, ALL))["held_again"]
        [shown] = (await find_endpoint("GET", "/held/{kind}/show").run(control, {**ALL, "withhold": "1"}))["letters"]
    assert MARKS_HINT in shown["errors"][0]["hint"]
    assert "W481" in shown["reason"] == again["trouble"]
    assert "Meier" not in str(shown) and "7.250" not in str(shown)


@pytest.mark.parametrize(
    "reason",
    [
        'in doubt: routes.toml:8 W481 "Meier" is odd. Hint: write a = "b"',
        'M230 "W481 odd. Hint: Meier"',
        '"in doubt: W481 odd. Hint: Meier"',
    ],
)
def test_a_value_that_resembles_a_doubt_stays_hidden(reason):
    assert "Meier" not in hide_quoted(reason)


@pytest.mark.parametrize(
    ("example", "count"),
    [
        (Example([CSV, SPLIT, WRITE], TOTALS), 1),
        (Example([JSON], "{}", to='cases = [{ when = "body.a == 1", to = ["out"] }]'), 1),
        (Example([JSON, '{ gather = "all", until = { count = "{body.n}", idle = "1s" } }'], '{"n": 2}'), 1),
        (Example([JSON], "no JSON"), 0),
    ],
    ids=["totals", "absent name", "incomplete group", "no doubt"],
)
@pytest.mark.soak(ci_step=4)
async def test_retention_of_dead_messages_spares_a_doubt(example, count):
    async with open_harness(replace(example, more='retain = { dead = "1m" }').config()) as harness:
        await send(harness, example.body)
        await harness.advance(3)
        assert len(await list_held(harness)) == 1
        await harness.advance(3600)
        await harness.bus.maintenance.run_once()
        assert len(await list_held(harness)) == count


@pytest.mark.parametrize(
    ("steps", "body", "count"),
    [
        ([JSON, '{ set = { "body.t" = "timestamp(body.t)" } }', AS_INTEGER], '{"t": 2026011510, "a": "x"}', 1),
        ([JSON, '{ split = "body.items", carry = { t = "timestamp(body.t)" } }'], '{"t": 46037, "items": [{}]}', 1),
        ([CSV, SPLIT, '{ set = { "body.n" = "int(body.b)" } }'], "a,b,c\nx,y,50,\n" + "y,2,\n" * 3, 1),
        ([CSV, SPLIT, AS_INTEGER], "a,n\n1,1\n2,2\n3,4\nTotal,7\n", 0),
    ],
    ids=["message", "whole split", "shifted row", "totals that reach no target"],
)
async def test_bad_drops_nothing_that_may_have_failed_because_of_a_guess(steps, body, count):
    async with open_harness(Example(steps, body, more='bad = "drop"').config()) as harness:
        await send(harness, body)
        assert ["W481" in reason for reason in await list_held(harness)] == [True] * count


@pytest.mark.parametrize(("option", "count"), [("", 1), (', duplicates = "park"', 0)])
async def test_retention_of_dead_messages_spares_other_content_with_a_used_number(option, count):
    example = Example([JSON, f'{{ resequence = "{{body.n}}"{option} }}'], "", more='retain = { dead = "1m" }')
    async with open_harness(example.config()) as harness:
        await send(harness, '{"n": 1, "a": 1}', '{"n": 1, "a": 2}')
        await harness.advance(3600)
        await harness.bus.maintenance.run_once()
        query = "SELECT id FROM message WHERE state = 'unmatched'"
        assert len(await harness.bus.store.query(lambda db: db.execute(query).fetchall())) == count


async def test_a_filter_does_not_drop_a_row_for_a_misread_value():
    example = EXAMPLES["the typed columns"]
    steps = [*example.steps[:2], '{ keep = "body.b > 2", reason = "small" }', WRITE]
    async with open_harness(replace(example, steps=steps).config()) as harness:
        await send(harness, example.body)
        assert (len(await list_held(harness)), len(harness.targets["out"].bodies)) == (1, 1)
        assert harness.bus.notices.list_open() == []


async def test_a_held_message_blocks_its_key_of_the_route_until_it_is_released():
    steps = [JSON, '{ set = { "body.t" = "string(timestamp(body.t))" } }', WRITE]
    example = Example(steps, "", more='order_by = "{body.key}"')
    async with open_harness(example.config()) as harness:
        await send(harness, *(f'{{"key": "{key}", "t": {t}}}' for key, t in (("a", 2026011510), ("a", 5), ("b", 5))))
        bodies = harness.targets["out"].bodies
        assert [b'"b"' in body for body in bodies] == [True]
        await harness.apply_config(example.config().replace("timestamp(", "fromMillis("))
        await release_held(create_control_bus(harness.bus), ALL)
        await harness.settled()
        assert [b"1970-01-24" in body for body in harness.targets["out"].bodies] == [False, True, False]
