"""A name that a message lacks: another letter case or a new name holds it, and `missing` gives an outcome."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_trace import explain_message
from esb.engine.routing.watches.renamed_lists import ListName
from esb.errors import Invalid
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

Construct = tuple[str, str]
"""The steps of a route behind its read, and its other lines."""


def case(*conditions: str) -> Construct:
    cases = "".join(f"{{ when = '{when}', to = ['out'] }}, " for when in conditions)
    return "", f"cases = [{cases}{{ otherwise = true, to = ['rest'] }}]"


def table(file: str, on: str = "body.o.total") -> Construct:
    return "", f"cases = {{ table = '{file}', on = '{on}', otherwise = {{ to = ['rest'] }} }}"


def step(text: str, more: str = "") -> Construct:
    return f"{text}, {{ write = 'json' }}", f"to = ['out']\n{more}"


LINE = "[map.line]\nsku = 'item.sku'\nnote = 'optional(item.note)'\n"
CASES = {
    "limit": case("body.o.total > 10"),
    "unequal": case("body.o.total != 1"),
    "negated": case("!(body.o.total < 10)"),
    "converted": case("decimal(body.o.total) > 10"),
    "in": case("body.o.total in [50, 60]"),
    "text": case('string(body.o.total).startsWith("5")'),
    "and": case("body.o.id == 1 && body.o.total > 10"),
    "short table": table("short.csv"),
    "long table": table("long.csv"),
}
LISTS = {
    "each of a step": step("{ map = 'line', each = 'body.o.line' }", LINE),
    "each of a field": step("{ map = 'm' }", LINE + "[map.m]\nl = { each = 'body.o.line', map = 'line' }"),
    "each of a template": ("{ template = 'text', text = '-{each body.o.line}{item.sku}{end}' }", "to = ['out']"),
}
WATCHED = {
    **CASES,
    **LISTS,
    "behind an optional field": case("body.o.rush == 1 || body.o.total > 10"),
    "keep": step("{ keep = 'body.o.total > 10', reason = 'small' }"),
    "if": step("{ set = { 'body.big' = 'true' }, if = 'body.o.total > 10' }"),
    "step cases": step("{ cases = [{ when = 'body.o.total > 10', do = [] }, { otherwise = true, do = [] }] }"),
}
OPTIONAL = {
    "has in a case": case("has(body.o.total) && body.o.total > 10"),
    "has in keep": step("{ keep = 'has(body.o.total)', reason = 'none' }"),
    "has in a map": step("{ map = 'm' }", "[map.m]\nx = 'has(body.o.total)'"),
    "remove": step("{ remove = ['body.o.total'] }"),
    "remove in a list": step("{ remove = ['body.o.line[*].sku'] }"),
}
CONSTRUCTS = {**WATCHED, **OPTIONAL}
TABLES = {
    "lookups/short.csv": "key,to\n50,out\n",
    "lookups/long.csv": "key,to\n50,out\n60,out\n70,out\n",
    "lookups/empty.csv": "key,to\n50,out\n,rest\n",
}
ITEMS = [{"sku": "A"}, {"sku": "B"}]
USUAL = {"total": 50, "line": ITEMS}
LONG_RUN = 21
HOLD = "missing = 'quarantine'"


def to_xml(name: str, value: Any) -> str:
    if isinstance(value, list):
        return "".join(to_xml(name, item) for item in value)
    content = "".join(to_xml(*field) for field in value.items()) if isinstance(value, dict) else value
    return f"<{name}>{content}</{name}>"


class Route:
    def __init__(self, bus: Harness, format: str, text: str) -> None:
        self.bus, self.format, self.text = bus, format, text

    async def send(self, fields: dict[str, Any], count: int = 1) -> str:
        """Returns the id of the first message."""
        order = {"id": 1, **fields}
        body = to_xml("o", order) if self.format == "xml" else json.dumps({"o": order})
        sent = [await self.bus.send("r", body) for _ in range(count)]
        await self.bus.settled()
        return sent[0].id

    async def held(self, fields: dict[str, Any]) -> str:
        """The reason for which the bus and `esb explain` quarantine a message; "" if they do not."""
        before = self.count_delivered()
        explained = await explain_message(create_control_bus(self.bus.bus), {"id": await self.send(fields)})
        assert (self.count_delivered() == before) == (explained["state"] in ("quarantined", "dropped"))
        return explained["reason"] if explained["state"] == "quarantined" else ""

    def count_delivered(self) -> int:
        return sum(len(target.bodies) for target in self.bus.targets.values())


@asynccontextmanager
async def running(
    construct: Construct, format: str = "json", defaults: str = "", *, read: str = ""
) -> AsyncIterator[Route]:
    text = f"""esb = 2
[defaults]
owner = 'tests'
{defaults}
[target]
out = {{ memory = 'out' }}
rest = {{ memory = 'rest' }}
[route.r]
from = {{ memory = 'in' }}
do = [{{ read = '{format}'{read} }}, {construct[0]}]
{construct[1]}
"""
    async with open_harness(text, files=TABLES) as bus:
        yield Route(bus, format, text)


@pytest.mark.soak(ci_step=9)
@pytest.mark.parametrize("name", CONSTRUCTS)
@pytest.mark.parametrize("format", ["json", "xml"])
async def test_another_letter_case_holds_the_message(name: str, format: str) -> None:
    async with running(CONSTRUCTS[name], format) as route:
        assert not await route.held(USUAL)
        reason = await route.held({"TOTAL": 0, "LINE": ITEMS})
        assert reason.endswith(('did you mean "TOTAL"?', 'did you mean "LINE"?'))


@pytest.mark.parametrize("name", [*LISTS, "remove in a list"])
async def test_a_list_that_arrays_supplies_does_not_hide_another_letter_case(name: str) -> None:
    async with running(CONSTRUCTS[name], "xml", read=", arrays = ['o.line[*]']") as route:
        assert not await route.held({})
        assert "LINE" in await route.held({"LINE": ITEMS})


async def test_remove_finds_another_letter_case_in_one_item_of_several() -> None:
    async with running(CONSTRUCTS["remove in a list"]) as route:
        assert "SKU" in await route.held({"line": [{"sku": "A"}, {"SKU": "B"}]})


@pytest.mark.parametrize(
    "construct",
    [
        case("body.o.total > 10", "body.o.Total > 10"),
        case("(has(body.o.total) ? body.o.total : body.o.Total) > 10"),
        step("{ remove = ['body.o.total'] }, { remove = ['body.o.Total'] }"),
        step("{ set = { 'body.o.total' = 'body.o.Total' }, if = '!has(body.o.total)' }"),
    ],
)
async def test_a_route_may_name_both_spellings(construct: Construct) -> None:
    async with running(construct, defaults="missing = 'false'") as route:
        await route.send({"total": 50})
        await route.send({"Total": 50})
        assert len(route.bus.targets["out"].bodies) == 2


@pytest.mark.parametrize("name", [*CASES, "step cases"])
@pytest.mark.soak(ci_step=3)
async def test_missing_gives_the_outcome_for_an_absent_or_empty_field(name: str) -> None:
    async with running(WATCHED[name], defaults=HOLD) as route:
        assert not await route.held(USUAL)
        assert not await route.held({"total": 0})
        for fields in ({}, {"total": " "}, {"total": None}):
            assert "body.o.total" in await route.held(fields)


@pytest.mark.parametrize(
    "construct",
    [
        OPTIONAL["has in a case"],
        case("body.o.total > 10 && has(body.o.total)"),
        case("!has(body.o.total)", "body.o.total > 10"),
        case('default(body.o.total, "") == "a"'),
        case('default(body.o.total, "").startsWith("a")'),
        case('body.o.?total.orValue("") == "a"'),
        case('body.o.total == ""'),
        case("size(body.o.line) > 1"),
        case("body.o.id == 2 && body.o.total > 10"),
        step(
            "{ cases = [{ when = 'has(body.o.total) && body.o.total > 1', do = [] }, { otherwise = true, do = [] }] }"
        ),
        table("empty.csv"),
        table("short.csv", 'default(body.o.total, "")'),
        table("long.csv", 'default(body.o.total, "")'),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_missing_lets_an_optional_field_pass(construct: Construct) -> None:
    async with running(construct, defaults=HOLD) as route:
        assert not await route.held({})
        assert not await route.held({"total": "", "line": []})


async def test_missing_and_the_letter_case_apply_behind_a_split() -> None:
    construct = "{ split = 'body.o.line' }, { write = 'json' }", case('body.sku == "A"')[1]
    async with running(construct, defaults=HOLD) as route:
        await route.send({"line": [{"sku": "A"}, {"SKU": "A"}, {"no": "A"}]})
        assert route.count_delivered() == 1


async def test_the_outcome_of_a_route_wins_and_its_own_targets_get_the_message() -> None:
    lines = CASES["limit"][1] + "\nto = ['out']\nmissing = "
    async with running(("", lines + "{ drop = 'no total' }"), defaults=HOLD) as route:
        await route.send({})
        assert [len(route.bus.targets[name].bodies) for name in ("out", "rest")] == [1, 0]
    async with running(("", lines + "'reply 422'")) as route:
        with pytest.raises(Invalid, match=r"body\.o\.total"):
            await route.send({})


@pytest.mark.parametrize("name", LISTS)
@pytest.mark.parametrize(("format", "read"), [("json", ""), ("xml", ", arrays = ['o.line[*]']")])
async def test_a_list_under_another_name_is_held_at_once(name: str, format: str, read: str) -> None:
    async with running(LISTS[name], format, read=read) as route:
        await route.send({**USUAL, "gift": ITEMS})
        assert not await route.held({"gift": ITEMS, "note": [{"text": "a"}]})
        assert '"position" has such items' in await route.held({"position": ITEMS})


@pytest.mark.parametrize("name", LISTS)
async def test_an_optional_list_is_not_held_after_a_long_run_but_a_renamed_one(name: str) -> None:
    async with running(LISTS[name]) as route:
        await route.send(USUAL, LONG_RUN)
        await route.send({"total": 50}, LONG_RUN)
        assert route.count_delivered() == 2 * LONG_RUN
        assert await route.held({"total": 50, "position": ITEMS})


async def test_an_ordinary_message_is_not_searched_after_a_long_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running(LISTS["each of a step"]) as route:
        await route.send(USUAL, LONG_RUN)
        monkeypatch.delattr(ListName, "learn")
        await route.send(USUAL)
        assert route.count_delivered() == LONG_RUN + 1


async def test_missing_wins_over_bad_in_the_step_cases() -> None:
    async with running(WATCHED["step cases"], defaults=f"{HOLD}\nbad = 'note'") as route:
        assert "body.o.total" in await route.held({})
