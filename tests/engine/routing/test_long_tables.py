"""Rows of a long routing table share their cases, with the results that a case for each row would have."""

import json
import weakref

import pytest
from support.small_configs import registry

from esb.admin.access.redactor import Redactor
from esb.admin.changes.config_view import show_route
from esb.admin.changes.lost_protection import describe_lost_protection
from esb.admin.control_bus import create_control_bus
from esb.admin.messages.past_configs import running_replanner
from esb.config.hidden_rows import hide_rows
from esb.config.loader import load, load_with_problems
from esb.config.tables.case_rows import MAX_LISTED_ROWS
from esb.config.tools.diff import compare_configs
from esb.config.tools.graph import build_graph
from esb.dry_run.explain import example_message, explain
from esb.dry_run.touched_parts import TouchedParts
from esb.testing.harness import open_harness, write_config

ON = 'on = "body.key"'
WHEN = 'when = { key = "body.key" }'
both_kinds = pytest.mark.parametrize("kind", [ON, WHEN])
HEADER = "key,name,to,map,drop\n"
FILLER = "".join(f"F{number},,a,,\n" for number in range(MAX_LISTED_ROWS))
ROWS = "K1,,b,,\nK2,,b,,\n100,hundred,a b,,\nM1,,b,short,\nM2,,b,short,\nD1,,,,gone\nD2,,,,gone\nK3,,a,,\n"
FIRST_LINE = MAX_LISTED_ROWS + 2


def configured(cases, more="", steps=""):
    return f"""esb = 2
defaults.owner = "ops"
target.a = {{ memory = "a", do = [{{ write = "json" }}] }}
target.b = {{ memory = "b", do = [{{ write = "json" }}] }}
map.short.id = 'body.key'
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {steps}]
cases = {{ table = "t.csv", otherwise = "park", {cases} }}
{more}
"""


def written(folder, rows, text=None):
    folder.mkdir(exist_ok=True)
    return write_config(folder, text or configured(ON), {"lookups/t.csv": HEADER + rows})


async def list_results(text, rows, bodies):
    """The state, the reason and the true cases of each message, then all deliveries and the counts of rows."""
    results = []
    async with open_harness(text, files={"lookups/t.csv": HEADER + rows}) as bus:
        past = create_control_bus(bus.bus).past_configs
        for body in bodies:
            accepted = await bus.send("r", json.dumps(body))
            await bus.settled()
            journey = await past.read_journey(accepted.id)
            cases = await past.recall_cases(journey, Redactor(past.config))
            results.append((journey.message.state, journey.message.reason, [it.case for it in cases if it.true]))
        counts = bus.bus.planners.current("r").route.router.uses.take()
        return results, {name: target.bodies for name, target in bus.targets.items()}, counts


@pytest.mark.parametrize(
    ("kind", "more", "last_rows"),
    [(ON, "", ""), (WHEN, "", ""), (ON, 'match = "all"', ",empty,b,,\nK1,again,b,,\nK1,third,a,,\nK4,,b,,\n")],
)
async def test_rows_that_share_a_case_give_the_results_of_rows_with_their_own(kind, more, last_rows):
    keys = ["K1", "K2", "k2", " K2", 100, "100.0", "M2", "D2", "K3", "K4", "X", "", None, ["K1", "K2"]]
    bodies = [*({"key": key} for key in keys), {"other": 1}]
    short = await list_results(configured(kind, more), ROWS + last_rows, bodies)
    long = await list_results(configured(kind, more), FILLER + ROWS + last_rows, bodies)
    assert long == short
    assert long[0][1][2] == ["K2"]
    assert "D1" not in repr(long)


@both_kinds
def test_later_rows_add_a_case_only_for_a_new_ending(kind, tmp_path):
    route = load(written(tmp_path, FILLER + ROWS, configured(kind)), registry()).routes["r"]
    assert [case.name for case in route.cases[MAX_LISTED_ROWS:]] == ["K1", "hundred", "M1", "D1", "otherwise"]
    assert route.row_names[-3:] == ["D2", "K3", "otherwise"]


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ("F7,,a,,\n", [(0, 1, "E163"), (0, 4, "E164")]),
        ("F7,other,a,,\n", [(0, 1, "E163")]),
        ("X,f7,a,,\n", [(0, 3, "W324")]),
        ("X,,c,,\nY,,c,,\n", [(0, 4, "E206"), (1, 4, "E206")]),
        ("X,,,,\nY,,,,\n", [(0, 1, "E165"), (1, 1, "E165")]),
    ],
)
def test_a_fault_in_a_later_row_is_reported_at_its_cell(rows, expected, tmp_path):
    file = written(tmp_path, FILLER + rows + ROWS)
    for _ in range(2):  # the second time with the table that the first configuration has parsed
        _config, problems = load_with_problems(file, registry(), {})
        assert sorted((item.line - FIRST_LINE, item.column, item.code) for item in problems) == expected


def test_a_later_key_that_on_can_never_equal_is_reported(tmp_path):
    rows = FILLER.replace("F", "") + "777,,a,short,\n888,,a,,\nX1,,a,,\n"
    _, problems = load_with_problems(written(tmp_path, rows, configured('on = "int(body.key)"')), registry(), {})
    assert [item.line for item in problems] == [FIRST_LINE + 2]


@both_kinds
def test_an_unchanged_table_is_parsed_once_and_ends_with_its_configurations(kind, tmp_path):
    rows = FILLER + ROWS + "ONCE,,a,,\n"  # no other test has this table
    one = load(written(tmp_path / "one", rows, configured(kind)), registry())
    two = load(written(tmp_path / "two", rows, configured(kind, 'about = "new"')), registry())
    changed = load(written(tmp_path / "two", rows.replace("K3,,a", "K3,,b"), configured(kind)), registry())
    assert one.routes["r"].table is two.routes["r"].table is not changed.routes["r"].table
    parsed = weakref.ref(one.source_map.require_location(("route", "r", "cases", 0)).file.table)
    del one, two
    assert parsed() is None


def test_an_unchanged_decision_table_is_parsed_once(tmp_path):
    text = configured(ON, f'[decision.d]\ncsv = "t.csv"\n{WHEN}')
    one, two = (load(written(tmp_path, "K1,,a,short,\n", text), registry()).decisions["d"] for _ in range(2))
    assert one is two
    assert load(written(tmp_path, "K2,,a,short,\n", text), registry()).decisions["d"] != one


def test_a_plan_names_the_changed_rows_and_counts_those_beyond_its_limit(tmp_path):
    before = load(written(tmp_path, FILLER + ROWS), registry())

    def list_changes(rows):
        return [change.text for change in compare_configs(before, load(written(tmp_path, rows), registry()))]

    assert list_changes(FILLER + ROWS.replace("K2,,b", "K2,,a")) == ["case K2: to: a, was b"]
    assert list_changes(FILLER + ROWS.replace("K1,,b,,\n", "")) == ["case K1 is removed"]
    changes = list_changes((FILLER + ROWS).replace(",,a,", ",,b,"))
    assert changes[MAX_LISTED_ROWS:] == ["cases: 1 more rows have changed or moved"]


@both_kinds
def test_a_changed_later_row_is_left_out_until_a_message_reaches_it(kind, tmp_path):
    before = load(written(tmp_path / "one", FILLER + ROWS, configured(kind)), registry())
    after = load(written(tmp_path / "two", FILLER + ROWS.replace("K2,,b", "K2,,a"), configured(kind)), registry())
    touched = TouchedParts(before, after)
    assert touched.left_out() == ["route r: no compared message has reached it"]
    assert touched.left_out({"route r"}) == ["route r, case K2: no compared message has reached it"]


def test_a_later_row_that_loses_its_protection_is_reported(tmp_path):
    text = configured(ON).replace("'body.key'", "'sha256(body.key)'")
    before = load(written(tmp_path, FILLER + ROWS, text), registry())
    after = load(written(tmp_path, FILLER + ROWS.replace("M2,,b,short", "M2,,b,"), text), registry())
    [note] = describe_lost_protection((before, registry()), (after, registry()))
    assert "on the way to b" in note["text"]


@both_kinds
async def test_descriptions_list_the_first_rows_and_keep_all_recipients(kind):
    rows = FILLER.replace("F5,", f"F5,{'x' * 40_000}") + ROWS
    async with open_harness(configured(kind), files={"lookups/t.csv": HEADER + rows}) as bus:
        config = bus.bus.config
        shown = await show_route(create_control_bus(bus.bus), {"name": "r"})
        explained = await explain(running_replanner(bus.bus), example_message("r", b'{"key":"K2"}', {}, 0.0))
    assert [case["name"] for case in shown["cases"]] == ["F0", "F1", "F2", "F3", "F4", "otherwise"]
    assert (shown["table"], shown["unlisted_rows"]) == ("t.csv", MAX_LISTED_ROWS + 3)
    assert "'b': ['other rows']" in repr(build_graph(config).routes)
    assert hide_rows(config, config.routes["r"]).cases[-2].outcome.kind == "drop"
    assert f"row {MAX_LISTED_ROWS + 2} matches" in repr(explained.lines)
    assert "F0" not in repr(explained.lines)
