"""An operator accepts one doubt at one place for some items, after a preview."""

import json
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from msgspec import defstruct
from support.command_bus import CommandBus
from support.doubtful_messages import JSON, SPLIT, WRITE, Example
from support.waiting import block_until

from esb import Component, hook, note_guess
from esb.admin.changes.applying import PlanOutdated
from esb.admin.control_bus import create_control_bus
from esb.admin.held.actions import list_actions
from esb.admin.held.dead_letter_commands import list_held, release_held, waive_rule
from esb.admin.held.outcome_words import describe_waived
from esb.config.contracts.waivers import with_waivers
from esb.config.sections.waivers import format_waiver
from esb.engine.store.outbox.rows import pack
from esb.features.replay.again.handlers import preview_again
from esb.features.replay.handlers import preview_replay
from esb.features.replay.send_again import send_message_again
from esb.message.doubt_names import DOUBTS, with_doubt_name
from esb.message.doubt_readings import READINGS, find_reading
from esb.testing.harness import Harness, open_harness

HARMFUL = {
    "empty-key",
    "empty-list",
    "formula",
    "list-in-sql",
    "missed-path",
    "newer-value",
    "shifted-cells",
    "spreadsheet-cell",
}
WITHOUT_READING = {"no-row", "not-found-page", "other", "refused-lookup"}
CASES = """cases = [
  { when = 'body.priority == "high"', to = ["other"] },
  { when = 'body.n == 0', drop = "nothing ordered" },
  { otherwise = true, to = ["out"] },
]"""
TABLE = "cases = { table = 'ways.csv', on = 'body.priority', otherwise = { to = ['out'] } }"
CUT = '{ set = { "body.m" = "int(body.m)" } }'
TWO_DOUBTS = '{ set = { "body.t" = "string(timestamp(body.t)) + string(int(body.m))" } }'
GATHER = '{ gather = "{body.id}", until = { count = "{body.of}", max_age = "1s" } }'


@asynccontextmanager
async def hold(example: Example, *bodies: object, **options: Any) -> AsyncIterator[Harness]:
    async with open_harness(example.config(), files={"lookups/ways.csv": "key,to\nhigh,other\n"}, **options) as harness:
        for body in bodies:
            await harness.send("r", json.dumps(body))
            await harness.advance(2)
        yield harness


async def read_held(harness: Harness) -> list[Any]:
    await harness.settled()
    found = await list_held(create_control_bus(harness.bus), {"kind": "held", "answers": "1"})
    return [*found["messages"], *found["deliveries"]]


async def preview(harness: Harness, rule: str) -> Any:
    return await preview_replay(create_control_bus(harness.bus), {"kind": "held", "through": "sent", "waive": rule})


async def waive(harness: Harness, rule: str, **more: Any) -> Any:
    request: Any = {"all": True, "rule": rule, "reason": "agreed", **more}
    return await waive_rule(create_control_bus(harness.bus), request)


@pytest.mark.parametrize("name", DOUBTS)
def test_each_doubt_declares_its_reading_its_harm_or_none(name: str) -> None:
    reading = READINGS[name]
    assert (reading is None) == (name in WITHOUT_READING)
    if reading is not None:
        assert reading.is_harmful == (name in HARMFUL)
        assert reading.text.endswith(".") and ". " not in reading.text and "`" not in reading.text


def test_a_plugin_declares_its_reading_with_its_doubt() -> None:
    assert find_reading(with_doubt_name("it is odd", "acme.odd")) is None
    reading = find_reading(f"W481 {with_doubt_name('it is odd', 'acme.odd', 'It stays odd.')}. Hint: (x)")
    assert reading is not None and reading.text == "It stays odd."


@pytest.mark.parametrize(
    ("example", "bodies", "rule"),
    [
        (Example([JSON], "", to=CASES), [{"n": 1}], "route.r.cases:absent-name"),
        (Example([JSON], "", to=TABLE), [{"n": 1}], "route.r.cases:absent-name"),
        (Example([JSON, SPLIT, WRITE], "", to=CASES), [{"rows": [{"n": 1}]}], "route.r.cases:absent-name"),
        (Example([JSON, GATHER], ""), [{"id": 1, "of": 2}], ":incomplete-group"),
        (Example([JSON, '{ resequence = "{body.no}" }'], ""), [{"no": 1}, {"no": 1, "n": 2}], ":used-number"),
    ],
    ids=["cases", "table", "row", "group", "number"],
)
async def test_a_doubt_of_the_route_is_waived_for_one_message(example: Example, bodies: list[Any], rule: str) -> None:
    async with hold(example, *bodies) as harness:
        [item] = await read_held(harness)
        assert item["waivable"].endswith(rule) and "send-anyway" in list_actions(item["hold"])
        assert describe_waived(await preview(harness, item["waivable"])) == "1 to out"
        assert (await waive(harness, item["waivable"]))["waived"] == 1
        assert (await read_held(harness), len(harness.targets["out"].bodies)) == ([], len(bodies))


async def test_the_preview_counts_what_the_waiver_then_does_and_new_messages_are_still_held() -> None:
    bodies = [{"n": 1, "m": 1}, {"n": 2, "m": 1}, {"n": 0, "m": 1}, {"n": 3, "m": 1.5}, {"n": 4, "m": "x"}]
    example = Example([JSON], "", to=CASES.replace('to = ["out"]', f'do = [{CUT}], to = ["out"]'))
    async with hold(example, *bodies, "no object") as harness:
        seen = await preview(harness, "route.r.cases")
        assert describe_waived(seen) == "2 to out, 1 dropped, 2 held again, 1 held for another reason"
        await harness.send("r", json.dumps(bodies[0]))
        with pytest.raises(PlanOutdated):
            await waive(harness, "route.r.cases", configuration="0" * 12)
        done = await waive(harness, "route.r.cases", seen=seen["seen"], configuration=seen["configuration"])
        assert (done["waived"], done["later"], done["left"]) == (5, 1, 1)
        assert (len(await read_held(harness)), len(harness.targets["out"].bodies)) == (4, 2)


async def test_a_written_missing_is_no_doubt() -> None:
    async with hold(Example([JSON], "", to=CASES, more='missing = "quarantine"'), {"n": 1}) as harness:
        [item] = await read_held(harness)
        assert (item["waivable"], (await waive(harness, "route.r.cases"))["waived"]) == ("", 0)


async def test_a_waiver_passes_only_its_own_doubt_at_a_place() -> None:
    async with hold(Example([JSON, TWO_DOUBTS, WRITE], ""), {"t": 2026011510, "m": 1.5}) as harness:
        for name in ("date-as-seconds", "cut-fraction"):
            [item] = await read_held(harness)
            assert item["doubt"] == name
            await waive(harness, item["waivable"])
        assert len(harness.targets["out"].bodies) == 1


async def test_a_stored_waiver_without_a_name_covers_its_place() -> None:
    async with hold(Example([JSON, TWO_DOUBTS, WRITE], ""), {"t": 2026011510, "m": 1.5}) as harness:
        [item] = await read_held(harness)
        source = pack(with_waivers({}, [item["waivable"].partition(":")[0]]))
        control = create_control_bus(harness.bus)
        await control.access.commit(lambda store: store.db.execute("UPDATE message SET source = ?", (source,)).rowcount)
        assert (await release_held(control, {"kind": "held", "all": True}))["arrived"] == 1


MARK = '{ set = { "body.v" = "1" } }'
NEXT_ROUTE = f"[route.next]\nfrom = {{ route = true }}\ndo = [{JSON}, {MARK}, {WRITE}]\n{CASES}"


@pytest.mark.parametrize(
    ("example", "body"),
    [
        (Example([JSON, MARK, WRITE], "", to=CASES), {"n": 1}),
        (
            Example([JSON, '{ set = { "body.rows" = "body.all" } }', SPLIT, MARK, WRITE], "", to=CASES),
            {"all": [{"n": 1}]},
        ),
        (Example([JSON, MARK, WRITE], "", to='to = ["route:next"]', more=NEXT_ROUTE), {"n": 1}),
    ],
    ids=["message", "row", "next route"],
)
async def test_a_waiver_survives_process_again(example: Example, body: object) -> None:
    async with hold(example, body) as harness:
        [item] = await read_held(harness)
        await waive(harness, item["waivable"])
        await harness.apply_config(
            example.config().replace('"1"', '"2"').replace("body.all", "body.all.map(x, {'n': 5})")
        )
        found = await preview_again(create_control_bus(harness.bus), {"route": "r"})
        assert (found["different"], found["left_out"]) == ({"out": 1}, {})


class Doubting:
    """A plugin whose target has these doubts about each delivery, each as its name and its reading."""

    def __init__(self, *doubts: tuple[str, str]) -> None:
        self._doubts = doubts

    @hook
    def esb_targets(self) -> list[Component[Any]]:
        options = defstruct("Options", [("name", str)], frozen=True)
        return [
            Component(
                kind="target",
                name="doubting",
                about="Doubts",
                options=options,
                main="name",
                open=lambda options, context: nullcontext(self),
                example='doubting = "x"',
            )
        ]

    async def deliver(self, delivery: object) -> None:
        for name, reading in self._doubts:
            note_guess("it is unclear", "say it", is_notice=True, doubt=name, reading=reading)


async def test_a_delivery_is_waived_for_one_doubt_and_only_for_one_with_a_reading() -> None:
    plugin = Doubting(("acme.unit", "It is kg."), ("acme.day", "It is today."), ("acme.odd", ""))
    async with hold(Example([], "", target='doubting = "x"'), {}, plugins=[plugin], real=["out"]) as harness:
        for reading in ("It is kg.", "It is today."):
            [item] = await read_held(harness)
            assert item["reading"] == reading
            assert describe_waived(await preview(harness, item["waivable"])) == "1 to out"
            assert (await waive(harness, item["waivable"]))["waived"] == 1
        await release_held(create_control_bus(harness.bus), {"kind": "held", "all": True})
        [item] = await read_held(harness)
        assert (item["doubt"], list_actions(item["hold"])) == ("acme.odd", ("try-again", "correct", "discard"))


async def test_the_waiver_of_a_delivery_survives_its_repeat_with_new_content() -> None:
    example = Example([JSON, MARK, WRITE], "", target='doubting = "x"')
    async with hold(example, {}, plugins=[Doubting(("acme.unit", "It is kg."))], real=["out"]) as harness:
        [item] = await read_held(harness)
        await waive(harness, item["waivable"])
        await harness.apply_config(example.config().replace('"1"', '"2"'))
        repeat = await send_message_again(create_control_bus(harness.bus), {"id": item["id"], "through": "now"})
        assert (repeat["trial"]["verdict"], repeat["arrived"], await read_held(harness)) == ("changes", 1, [])


@pytest.mark.parametrize("name", ["", "acme.odd"])
@pytest.mark.parametrize("way", ["place", "configuration"])
async def test_a_plugins_doubt_without_a_reading_is_waived_by_its_place(name: str, way: str) -> None:
    example = Example([], "", target='doubting = "x"')
    async with hold(example, {}, plugins=[Doubting((name, ""))], real=["out"]) as harness:
        [item] = await read_held(harness)
        assert (item["hold"], item["waivable"]) == ("no-reading", "")
        if way == "place":
            assert (await waive(harness, "target.out"))["waived"] == 1
        else:
            await harness.apply_config(f"{example.config()}\n{format_waiver(item['doubt'], 'target.out', 'agreed')}")
            await release_held(create_control_bus(harness.bus), {"kind": "held", "all": True})
        assert await read_held(harness) == []


@pytest.mark.slow
def test_a_waiver_reaches_the_items_of_all_workers(tmp_path: Path) -> None:
    targets = 'target = { out = { file = "out" }, other = { file = "other" } }'
    route = f"[route.r]\nfrom = {{ route = true }}\ndo = [{JSON}]\n{CASES}"
    crew = CommandBus(tmp_path, f'esb = 2\ndefaults.owner = "t@example.org"\n{targets}\n{route}')
    with crew.running("--workers", "2"):
        for number in range(1, 5):
            crew.post("r", json.dumps({"n": number}))
        words = ["held", "waive", "--all", "--rule", "route.r.cases:absent-name", "--why", "agreed"]
        seen = crew.json(*words, "--diff")
        assert describe_waived(seen) == "4 to out"
        assert crew.json(*shlex.split(seen["next"])[1:])["waived"] == 4
        block_until(lambda: len(list((tmp_path / "out").glob("[!.]*"))) == 4)
