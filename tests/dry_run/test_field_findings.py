"""Unused fields, misspelt names and loops over a missing list are named: by explain, by a running bus, and by check."""

import json
import logging
from pathlib import Path

import pytest
from support.small_configs import find_problems, registry, written

from esb.admin.control_bus import ControlBus
from esb.admin.messages.message_trace import explain_message, trace_message
from esb.admin.store_access import writable_access
from esb.testing.harness import open_harness

HEAD = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
"""
ORDER = """<Order><Site>B</Site><Line><Price>50</Price></Line>
<Line><Price>100</Price><Discount>10</Discount></Line></Order>"""
EACH = "lines = { each = '%s', map = \"line\" }\n[map.line]\nnet = '%s'"
MAP = '{ map = "order" }, { write = "json" }'
MISSPELT = 'body.Order.Line.Discont; did you mean "Discount"?'


def config(fields: str = "", steps: str = MAP, more: str = "") -> str:
    maps = f"[map.order]\n{fields}\n" if fields else ""
    route = f'[route.r]\nfrom = {{ memory = "in" }}\nto = ["out"]\ndo = [{{ read = "xml" }}, {steps}]\n'
    return HEAD + maps + route + more


async def explained(text: str, body: str = ORDER, **files: str) -> list[tuple[str, str]]:
    async with open_harness(text, files=files) as bus:
        sent = await bus.send("r", body)
        await bus.settled()
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        answer = await explain_message(control, {"id": sent.id})
    assert answer["state"] != "quarantined", answer["reason"]
    return [(line["name"], line["text"]) for line in answer["lines"] if line["kind"] == "map"]


@pytest.mark.soak(ci_step=6)
@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        EACH % ("body.Order.Line", 'decimal(item.Price) - decimal(default(item.Discont, "0"))'),
        EACH % ("body.Order.Line", '[item.Price, optional(item.Discont)]'),
        EACH % ("body.Order.Line", 'has(item.Discont) ? "0" : item.Price'),
        EACH % ("body.Order.Line.filter(l, l.Price != \"1\")", 'item.?Discont.orValue("0")'),
        EACH % ("body.Order.Line.sortBy(l, decimal(l.Price))", 'item[?"Discont"].orValue("0")'),
        EACH % ('body.Order.Line.map(l, {"line": l, "p": l.Price})', '[item.p, default(item.line.Discont, "0")]'),
        "n = 'cel.bind(all, body.Order.Line, all.map(l, [l.Price, default(l.Discont, \"0\")]))'",
        "n = 'body.Order.Line.transformList(i, l, [l.Price, default(l.Discont, \"0\")])'",
        "n = 'cel.bind(g, body.Order.Line.groupBy(l, l.Price), g[\"50\"].map(l, has(l.Discont)))'",
        """"let all" = 'body.Order.Line'\n""" + EACH % ("all", '[item.Price, default(item.Discont, "0")]'),
        EACH % ("body.Order.Line", "item.Price") + """\n"let off" = 'item.Discont'\noff = 'default(off, "0")'""",
        EACH.replace("map =", "by = 'item.Price', map =") % ("body.Order.Line", "group.map(l, has(l.Discont))"),
        EACH % ("body.Order.Line", "[index, item.Price, has(outer.Order.Line[*].Discont)]"),
        "n = 'default(body.Order.Line[Price=100].Discont, \"0\")'",
        "n = 'default(body.Order.Line.maxBy(l, decimal(l.Price)).Discont, \"0\")'",
        "n = 'body.Order.Line.take(2).map(l, [l.Price, optional(l.Discont)])'",
        "n = 'size(body.Order.Line) + size(body.Order.Line.filter(l, l.Price == \"\" && has(l.Discont)))'",
    ],
)  # fmt: skip
async def test_explain_names_a_misspelt_and_an_unused_field_of_a_line(fields: str) -> None:
    unused = ("never used", "body.Order.Site, body.Order.Line.Discount")
    assert await explained(config(fields)) == [("missing", MISSPELT), unused]
    assert await explained(config(fields.replace("Discont", "Discount"))) == [("never used", "body.Order.Site")]


async def test_a_copy_uses_all_fields_and_a_misspelt_exception_is_named() -> None:
    fields = """lines = { each = 'body.Order.Line', map = "line" }\n[map.line]\n"..." = 'item.without("Discont")'"""
    assert await explained(config(fields)) == [("missing", MISSPELT), ("never used", "body.Order.Site")]


async def test_explain_follows_a_map_whose_result_is_a_list() -> None:
    steps = """{ map = "order", each = 'body.Order.Line' }, { write = "json" }"""
    found = await explained(config("net = '[item.Price, optional(item.Discont)]'", steps))
    assert found == [("missing", MISSPELT), ("never used", "body.Order.Site, body.Order.Line.Discount")]


@pytest.mark.slow
async def test_maps_that_use_each_other_are_followed_to_an_end() -> None:
    loop = "{ each = 'item.Part', map = \"m%d\" }"
    maps = "".join(f"\n[map.m{n}]\na = {loop % ((n + 1) % 10)}\nb = {loop % ((n + 1) % 10)}" for n in range(10))
    found = await explained(config("l = { each = 'body.Order.Line', map = \"m0\" }" + maps))
    assert found[0] == ("no items", "body.Order.Line.Part is missing, so a loop has no items")


async def test_explain_follows_lists_within_lists() -> None:
    inner = "\n[map.line]\ntaxes = { each = 'item.Tax', map = \"tax\" }\n[map.tax]\nrate = 'default(item.Rat, \"0\")'"
    body = "<Order><Line><Tax><Rate>7</Rate></Tax></Line></Order>"
    found = await explained(config("lines = { each = 'body.Order.Line', map = \"line\" }" + inner), body)
    assert found == [
        ("missing", 'body.Order.Line.Tax.Rat; did you mean "Rate"?'),
        ("never used", "body.Order.Line.Tax.Rate"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        """{ set = { "body.Order.Line[*].Net" = 'default(item.Discont, "0")' } }""",
        """{ template = "text", text = '{each body.Order.Line}{default(item.Discont, "0")}{end}' }""",
        """{ log = "seen", if = 'body.Order.Line.exists(l, has(l.Discont))' }""",
    ],
)
async def test_explain_names_a_misspelt_field_in_other_steps(steps: str) -> None:
    assert ("missing", MISSPELT) in await explained(config(steps=steps))


async def test_explain_names_a_misspelt_field_in_a_case() -> None:
    cases = """cases = [{ name = "a", when = 'body.Order.Sitte == "B"', to = ["out"] }, { otherwise = true, drop = "no" }]"""
    text = config(steps='{ log = "seen" }', more=cases).replace('to = ["out"]\n', 'missing = "false"\n')
    assert await explained(text) == [("missing", 'body.Order.Sitte; did you mean "Site"?')]


async def test_explain_counts_the_fields_of_all_parts_of_a_split() -> None:
    text = config("net = '[body.Price, default(body.Discont, \"0\")]'", f'{{ split = "body.Order.Line" }}, {MAP}')
    assert await explained(text) == [
        ("missing", 'body.Discont; did you mean "Discount"?'),
        ("never used", "body.Discount"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "more"),
    [
        ('{ enrich = "sites", with = "{body.Order.Site}", into = "local.site" }, ', '[lookup.sites]\ncsv = "sites.csv"\nkey = "site"'),
        ("""{ keep = 'body.Order.Site != "X"', reason = "no" }, """, ""),
        ('{ template = "text", text = "{body.Order.Site}", into = "local.site" }, ', ""),
        ('{ decide = "speed", into = "local.speed" }, ', '[decision.speed]\ncsv = "speed.csv"\nwhen = { site = "body.Order.Site" }'),
        ("", 'once = "{body.Order.Site}"'),
        ("", 'keys = { site = "{body.Order.Site}" }'),
    ],
)  # fmt: skip
async def test_a_field_that_another_part_of_the_route_reads_is_used(steps: str, more: str) -> None:
    text = config("lines = 'body.Order.Line'", steps + MAP, more)
    assert (
        await explained(text, **{"lookups/sites.csv": "site,name\nB,Berlin\n", "lookups/speed.csv": "site,days\nB,1\n"})
        == []
    )


@pytest.mark.slow
async def test_a_field_that_a_target_reads_is_used_only_if_it_is_of_the_same_body() -> None:
    target = 'memory = "out"\norder_by = "{body.Order.Site}"'
    beside = config("lines = 'body.Order.Line'", '{ map = "order", into = "body.Order.Copy" }, { write = "json" }')
    assert await explained(beside.replace('memory = "out"', target)) == []
    behind = config("lines = 'body.Order.Line'\nOrder.Site = 1")
    assert await explained(behind.replace('memory = "out"', target)) == [("never used", "body.Order.Site")]


async def test_two_spellings_that_are_both_read_and_numbered_names_are_no_typing_errors() -> None:
    fields = "n = 'body.Order.Line.map(l, [l.Price, default(l.Discont, default(l.Discount, \"0\"))])'"
    body = ORDER.replace("Site", "Site1")
    assert await explained(config(fields + "\nsite = 'optional(body.Order.Site2)'"), body) == [
        ("never used", "body.Order.Site1")
    ]


WAIVER = '[[waive]]\ncode = "W481"\ndoubt = "absent-name"\nat = "map.order"\nreason = "optional"\n'
WRONG_LISTS = [
    "total = 'sum(body.Order.Item[*].Price)'",
    """"let all" = 'body.Order.Item'\n""" + EACH % ("all", "item.Price"),
    EACH % ("body.Order.Item", "item.Price"),
    "total = 'sum(body.Order.Item.map(l, decimal(l.Price)))'",
]


@pytest.mark.slow
@pytest.mark.parametrize("fields", WRONG_LISTS)
async def test_explain_says_that_a_loop_has_no_items(fields: str) -> None:
    text = 'body.Order.Item is missing, so a loop has no items; did you mean "Line"?'
    assert (await explained(config(fields, more=WAIVER)))[0] == ("no items", text)


async def logged(text: str, bodies: list[str], caplog: pytest.LogCaptureFixture) -> list[str]:
    with caplog.at_level(logging.INFO, "esb.steps"):
        async with open_harness(text) as bus:
            for body in bodies:
                await bus.send("r", body)
            await bus.settled()
            assert len(bus.targets["out"].bodies) == len(bodies)
    return [record.getMessage() for record in caplog.records if getattr(record, "event", "") == "step.path_missed"]


@pytest.mark.slow
@pytest.mark.parametrize("fields", WRONG_LISTS)
async def test_a_running_bus_warns_of_a_list_that_never_occurs(fields: str, caplog) -> None:
    line = 'map: body.Order.Item reached nothing in {0} of {0} messages; did you mean "Line"?'
    assert await logged(config(fields, more=WAIVER), [ORDER] * 11, caplog) == [line.format(1), line.format(10)]


EMPTY = "<Order><Site>B</Site><Buyer><Name>A</Name></Buyer></Order>"


async def test_a_list_without_a_lookalike_is_reported_after_ten_messages(caplog) -> None:
    lines = await logged(config(WRONG_LISTS[1]), [EMPTY] * 10, caplog)
    assert lines == ["map: body.Order.Item reached nothing in 10 of 10 messages"]


async def test_a_list_that_is_only_sometimes_absent_makes_no_noise(caplog) -> None:
    text = config(EACH % ("body.Order.Line", "[item.Price, optional(item.Note)]"))
    order = ORDER.replace("</Site>", "</Site><Buyer/>")
    assert await logged(text, [EMPTY, EMPTY, order, *[EMPTY] * 11], caplog) == []


async def test_a_list_that_default_asks_for_may_always_be_absent(caplog) -> None:
    assert await logged(config(EACH % ("default(body.Order.Item, [])", "item.Price")), [EMPTY] * 11, caplog) == []


async def test_a_misspelt_name_is_logged_and_shown_with_the_message(caplog) -> None:
    async with open_harness(config(EACH % ("body.Order.Line", 'default(item.Discont, "0")'))) as bus:
        sent = await bus.send("r", ORDER)
        await bus.settled()
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        [journey] = (await trace_message(control, {"id": sent.id}))["journeys"]
        assert json.loads(bus.targets["out"].bodies[0]) == {"lines": [{"net": "0"}] * 2}
    assert list(journey["trace"]["notes"]) == ['map: body.Order.Line.Discont reached nothing; did you mean "Discount"?']
    assert "body.Order.Line.Discont reached nothing in 1 of 1 messages" in caplog.text


def checked(fields: str, folder: Path, *, is_closed: bool) -> list[str]:
    def shape(**properties: object) -> dict[str, object]:
        return {"type": "object", "properties": properties, "additionalProperties": not is_closed}

    schema = shape(Order=shape(Line={"type": "array", "items": shape(Price={}, Discount={})}))
    (folder / "contracts").mkdir(exist_ok=True)
    (folder / "contracts/order@1.json").write_text(json.dumps(schema))
    problems = find_problems(written(folder, config(fields, f'{{ check = "order@1" }}, {MAP}')), registry())
    return [f"{item.code} {item.hint}" for item in problems]


@pytest.mark.parametrize("is_closed", [True, False])
def test_check_holds_lists_and_their_items_against_a_contract(is_closed: bool, tmp_path: Path) -> None:
    right = EACH % ("body.Order.Line", "[item.Price, optional(item.Discount), optional(item.Note)]")
    assert checked(right, tmp_path, is_closed=is_closed) == []
    misspelt = right.replace("Discount", "Discont")
    assert checked(misspelt, tmp_path, is_closed=is_closed) == ['W471 did you mean "Discount"?']
    for fields in WRONG_LISTS:
        lines = checked(fields, tmp_path, is_closed=is_closed)
        assert set(lines) == {"E216 it has Line" if is_closed else 'W471 did you mean "Line"?'}


async def test_a_list_is_not_suggested_when_other_elements_may_as_well_be_meant() -> None:
    body = ORDER.replace("<Site>B</Site>", "<Site><Id>B</Id></Site>")
    found = await explained(config("n = 'count(body.Order.Notes)'"), body)
    assert found[0] == ("no items", "body.Order.Notes is missing, so a loop has no items")
