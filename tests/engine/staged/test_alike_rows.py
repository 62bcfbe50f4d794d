"""Rows that share a plan get the plans, notes, doubts and notices that they get alone, behind each step that allows it."""

import gc
from collections import Counter
from typing import Any

import pytest
from esb_plugins.formats.json import JsonCodec, Options

from esb.engine.routing.guesses.guess_places import add_maker
from esb.engine.routing.plan_context import decode_decisions
from esb.engine.routing.plan_record import Unplanned
from esb.engine.staged import part_reader
from esb.engine.staged.part_reader import PartReader
from esb.engine.staged.row_parts import PlannedRows, join_rows
from esb.engine.store.staged.stages import OpenMessage
from esb.message.guesses import noting_guesses
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.table]
sql = "sqlite:///shop.db"
table = "stock"
upsert = "sku"
[target.lines]
file = "out"
name = "rows.txt"
append = true
[lookup.units]
csv = "units.csv"
key = "sku"
value = "unit"
[decision.terms]
csv = "terms.csv"
when = { sku = 'body.sku' }
[map.values]
sku = 'body.sku'
n = 'int(body.n)'
order = 'parent.?no.orValue("")'
mark = 'local.?mark.orValue(body.?note.orValue(""))'
[map.copies]
sku = 'body.sku'
more = 'optional(body.more)'
[map.texts]
sku = 'body.sku'
more = 'toXml({"More": body.?more.orValue("")})'
[route.rows]
from = { memory = "rows" }
"""
FILES = {
    "lookups/units.csv": "sku,unit\n" + "".join(f"A{n},box\n" for n in range(100) if n % 7),
    "lookups/terms.csv": "sku,days\nA20,30\n*,14\n",
}
JSON = '{ write = "json" }'
XML = '{ write = "xml", root = "Row" }'
STEPS = {
    "keep": """{ keep = 'int(body.n) % 4 != 1', reason = "odd" }""",
    "set": """{ set = { "body.at" = '[part.index, message.id]', "local.mark" = '"m"', "header.x" = 'string(part.index % 2)' } }""",
    "remove": """{ remove = ["body.n"], if = 'part.index % 3 != 0' }""",
    "map": '{ map = "values", into = "body.values" }',
    "enrich": '{ enrich = "units", with = "{body.sku}", into = "body.unit" }',
    "decide": '{ decide = "terms", into = "body.terms" }',
    "write": """{ keep = 'lookup("units", body.sku) == "box"', reason = "loose" }""",
}
"""By the step that declares `only_edits`. Each route ends with a write."""
ROWS = 48
USUAL_ITEM = "<sku>A{n}</sku><n>{n}</n>"
ODD_ITEMS = {
    20: '<sku>A20</sku><n unit="kg">20</n>',
    23: "<sku>A23</sku><n>many</n>",
    26: "<sku>A26</sku><N>26</N>",
    30: USUAL_ITEM + '<more><a p:lang="de">1</a></more>',
    32: USUAL_ITEM + "<more><p:a>1</p:a></more>",
    34: USUAL_ITEM + "<more><a>1</a><b>2</b><a>3</a></more>",
    38: USUAL_ITEM + "<more><b>Do</b> <i>not</i></more>",
}


def xml_orders(namespaces: str = 'xmlns:p="urn:p"') -> bytes:
    items = [f"<Item>{ODD_ITEMS.get(n, USUAL_ITEM).format(n=n)}</Item>" for n in range(ROWS)]
    orders = [f"<Order><No>{at}</No>{''.join(items[at : at + 3])}</Order>\n" for at in range(0, ROWS, 3)]
    return f"<Orders {namespaces}>{''.join(orders)}</Orders>".encode()


INPUTS = {
    "xml": ("body.Orders.Order.Item", "body.Orders.Order.No", xml_orders()),
    "csv": ("rows", "source.name", b"sku,n\n" + b"".join(b"A%d,%d\n" % (n, n) for n in range(ROWS)) + b"A1,many\n"),
    "json": (
        "body.items",
        "body.no",
        b'{"no": "7", "items": [%b]}' % b",".join(b'{"sku": "A%d", "n": %d, "x": 1e3}' % (n, n) for n in range(ROWS)),
    ),
}


async def plan_rows(route: str, body: bytes) -> tuple[dict[str, Any], int]:
    """Returns all that a split decides in a new bus, and the number of rows that have shared a plan."""
    row = OpenMessage(
        row=1,
        uid="file",
        made="source",
        route="rows",
        caller="",
        accepted_at=1.0,
        stage="split:1",
        headers={},
        source={"name": "a"},
        config_hash="",
        body=body,
        body_file=None,
        media="",
        size=len(body),
    )
    guesses: Counter[Any] = Counter()
    async with open_harness(CONFIG + route, files=FILES, real=["table", "lines"]) as bus:
        planner = bus.bus.planners.current("rows")
        reader = PartReader(planner, row, JsonCodec(Options()), Watchdog(10))
        with noting_guesses(lambda guess: guesses.update([add_maker(guess)])):
            assert reader.start(0) is None
            plans, error, is_finished = reader.next_chunk()
        reader.close()
        assert (error, is_finished) == (None, True)
        uses = {name: counter.take() for name, counter in bus.bus.running.services.row_counters.items()}
        found = {"plans": list(plans), "parts": join_rows(planner.route, plans), "guesses": set(guesses), "uses": uses}
    return found, sum(row.data is not None for row in plans.rows) if isinstance(plans, PlannedRows) else 0


async def compare(steps: str, format: str = "xml", *, carries: bool = False, to: str = "", body: bytes = b"") -> Any:
    """Plans an input on both ways, and returns the plans of its rows, which must be equal."""
    path, carry, usual_body = INPUTS[format]
    more = f""", carry = {{ no = '{carry}' }}, keys = {{ no = "{{parent.no}}" }}""" if carries else ""
    route = f'do = [{{ read = "{format}" }}, {{ split = "{path}"{more} }}, {steps}]\n' + (to or 'to = ["lines"]')
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(part_reader, "BATCH_PARTS", 4)
        alike, shared = await plan_rows(route, body or usual_body)
        patch.setattr(part_reader, "treats_rows_alike", lambda route: False)
        alone, _ = await plan_rows(route, body or usual_body)
    assert alike == alone
    assert shared >= ROWS // 4
    return alike["plans"]


@pytest.mark.slow
@pytest.mark.soak(ci_step=3)
@pytest.mark.parametrize("name", STEPS)
@pytest.mark.parametrize("format", INPUTS)
async def test_a_step_gives_rows_that_share_a_plan_the_plans_that_they_get_alone(format: str, name: str) -> None:
    await compare(f"{STEPS[name]}, {JSON}", format, to='to = ["table", "lines"]')


def test_each_step_that_declares_only_edits_is_compared() -> None:
    registry = load_plugins()
    declaring = set()
    for name in registry.names("step"):
        opener = registry.get("step", name).open
        classes = [item for item in getattr(opener, "__globals__", {}).values() if isinstance(item, type)]
        if any(getattr(item, "only_edits", False) is True for item in classes):
            declaring.add(name)
    assert declaring == STEPS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("format", INPUTS)
async def test_keys_steps_and_cases_see_the_carried_values_of_their_own_row(format: str) -> None:
    cases = """cases = [{ name = "a", when = 'body.order == "21"', to = ["table"] }, { name = "b", otherwise = true, to = ["lines"] }]"""
    steps = ", ".join([STEPS["keep"], STEPS["set"], STEPS["enrich"], '{ map = "values" }', JSON])
    plans = await compare(steps, format, carries=True, to=cases)
    assert plans[-2].keys == {"no": {"xml": "45", "csv": "a", "json": "7"}[format]}


@pytest.mark.slow
@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize(
    ("steps", "held", "noted"),
    [
        (f'{{ map = "copies" }}, {XML}', {30, 32, 34, 38}, set()),
        (f'{{ map = "texts" }}, {JSON}', {30, 32, 34}, set()),
        (f'{{ map = "copies" }}, {JSON}', {38}, set()),
        (f'{{ map = "values" }}, {JSON}', {23, 26}, set()),
        (JSON, {38}, {34}),
        (f"""{{ keep = 'body.n == "many" || body.n > 9', reason = "few" }}, {JSON}""", {26, 38}, {34}),
        (f'{STEPS["map"]}, {{ write = "xml" }}', {23, 26}, set()),
    ],
)
async def test_a_row_that_loses_a_namespace_an_order_a_space_or_a_field_is_held_or_noted_alone(
    steps: str, held: set[int], noted: set[int]
) -> None:
    plans = await compare(steps)
    assert {n for n, plan in enumerate(plans) if plan.state not in ("open", "dropped")} == held
    assert {n for n, plan in enumerate(plans) if decode_decisions(plan.trace).notes} == noted


@pytest.mark.slow
async def test_single_values_of_a_document_with_a_default_namespace_share_a_plan() -> None:
    await compare(f'{{ map = "values" }}, {XML}', body=xml_orders('xmlns="urn:a" xmlns:p="urn:p"'), carries=True)


@pytest.mark.slow
async def test_an_attribute_that_a_map_leaves_out_is_logged_on_both_ways(caplog: pytest.LogCaptureFixture) -> None:
    body = xml_orders().replace(b"<sku>A44", b'<sku kind="old">A44')
    plans = await compare(f'{{ map = "copies" }}, {JSON}', body=body)
    assert plans[44].deliveries[0].body.data == b'{"sku":"A44"}'
    assert caplog.text.count("leaves out the attribute @kind") == 2


@pytest.mark.slow
async def test_a_row_that_a_step_ends_is_freed_without_the_garbage_collector() -> None:
    gc.collect()
    gc.disable()
    try:
        await compare(f"{STEPS['keep']}, {JSON}", "json")
        assert not [item for item in gc.get_objects() if type(item) is Unplanned]
    finally:
        gc.enable()
