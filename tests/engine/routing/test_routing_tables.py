"""A routing table with `when` has the conditions of a decision table, and all else of a table with `on`."""

import json

import pytest
from support.small_configs import registry
from support.table_bus import open_table_bus
from support.users import USERS, user_section
from support.workbooks import workbook

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import create_control_bus
from esb.admin.messages.past_configs import running_replanner
from esb.config.hidden_rows import hide_rows
from esb.config.loader import load_with_problems
from esb.config.tools.graph import build_graph
from esb.dry_run.explain import example_message, explain
from esb.errors import ConfigError
from esb.testing.config_tests.coverage import Coverage
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

both_kinds = pytest.mark.parametrize("kind", ['on = "body.country"', 'when = { key = "body.country" }'])
KEYS = "key,to\nDE,leipzig\nAT,hamburg\n"
WHEN = 'when = { country = "body.country", postcode = "body.zip", kg = "body.kg" }'
DEPOTS = "Country,postcode,kg,TO\nDE,01000-09999,> 30,leipzig\n\nDE | AT,,,hamburg\n"
READ = '{ read = "json" }'


def configured(options, more="", steps=READ, table="t.csv"):
    return f"""esb = 2
defaults.owner = "ops"
target.leipzig.memory = "leipzig"
target.hamburg.memory = "hamburg"
[route.r]
from = {{ memory = "in" }}
do = [{steps}]
cases = {{ table = "{table}", otherwise = "park", {options} }}
{more}
"""


def running(options, rows=KEYS, more="", table="t.csv"):
    return open_harness(configured(options, more, table=table), files={f"lookups/{table}": rows})


async def send(bus, **fields):
    """Returns the state of the message, and its cases as a trace has them."""
    accepted = await bus.send("r", json.dumps(fields))
    await bus.settled()
    past = create_control_bus(bus.bus).past_configs
    journey = await past.read_journey(accepted.id)
    return journey.message.state, await past.recall_cases(journey, Redactor(past.config))


def reached(bus):
    return [name for name, target in bus.targets.items() for _ in target.bodies]


@pytest.mark.parametrize(
    ("more", "fields", "expected"),
    [
        ("", {"country": "DE", "zip": "01067", "kg": 31}, ["leipzig"]),
        ("", {"country": "DE", "zip": "01067", "kg": 30}, ["hamburg"]),
        ('missing = "false"', {"country": "DE", "zip": "01067"}, ["hamburg"]),
        ("", {"country": "FR"}, "unmatched"),
        ("", {"country": "DE", "zip": "01067", "KG": 31}, "quarantined"),
        ("", {"country": "DE", "zip": "01067", "kg": "heavy"}, "quarantined"),
        ("", {"country": "DE", "zip": "01067"}, "quarantined"),
        ("", {"country": "DE", "zip": "20095"}, ["hamburg"]),
        ('match = "all"', {"country": "DE", "zip": "01067", "kg": 31}, ["leipzig", "hamburg"]),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_the_conditions_choose_the_row(more, fields, expected):
    async with running(WHEN, DEPOTS, more) as bus:
        state, _ = await send(bus, **fields)
        assert (reached(bus) or state) == expected


def test_a_column_of_comparisons_that_when_leaves_out_blocks(tmp_path):
    text = configured('when = { country = "body.country" }')
    _, problems = load_with_problems(write_config(tmp_path, text, {"lookups/t.csv": DEPOTS}), registry(), {})
    [finding] = problems
    assert finding.is_blocking and 'ignores the columns "postcode", "kg"' in finding.message


async def test_a_trace_has_the_number_of_the_row_or_the_value_that_it_lacked():
    async with running(WHEN, DEPOTS, 'missing = "false"') as bus:
        _, (case,) = await send(bus, country="AT")
        assert (case.case, case.leaves[0].text) == ("DE | AT, *, *", "row 2 (body.country: DE | AT)")
        _, cases = await send(bus, zip="20095", kg=1)
        assert [(case.case, case.missing) for case in cases] == [("DE | AT, *, *", "body.country"), ("otherwise", "")]


@both_kinds
async def test_rows_are_counted_covered_and_drawn(kind):
    rows = workbook([line.split(",") for line in KEYS.split()])
    async with running(kind, rows, table="t.xlsx") as bus:
        coverage = Coverage(bus.bus.config)
        coverage.attach(bus)
        await send(bus, country="AT")
        assert bus.bus.planners.current("r").route.router.uses.take() == {("AT",): 1}
        assert [item.name for item in coverage.missing if item.kind == "case"] == ["DE", "otherwise"]
        assert "'hamburg': ['AT']" in repr(build_graph(bus.bus.config).routes)


@both_kinds
async def test_each_row_of_a_part_takes_its_own_way_with_a_header_in_capitals(kind, tmp_path):
    text = configured(kind, steps='{ read = "csv" }, { split = "rows", size = 10 }, { write = "csv" }')
    depots = ["leipzig", "hamburg"]
    for depot in depots:
        text = text.replace(f'.memory = "{depot}"', f' = {{ file = "out", name = "{depot}", append = true }}')
    async with open_harness(text, files={"lookups/t.csv": KEYS}, folder=tmp_path, real=depots) as bus:
        await bus.send("r", "No,COUNTRY\n1,DE\n2,AT\n3,DE\n")
        await bus.run_until_done(60)
    assert [(tmp_path / "out" / depot).read_text().split()[1:] for depot in depots] == [["1,DE", "3,DE"], ["2,AT"]]


@both_kinds
async def test_the_cells_for_a_hidden_field_are_not_shown(kind):
    async with running(kind, more='[bus]\nhide = ["country"]') as bus:
        config = bus.bus.config
        _, cases = await send(bus, country="AT")
        explained = await explain(running_replanner(bus.bus), example_message("r", b'{"country":"AT"}', {}, 0.0))
        for shown in map(repr, (cases, explained.lines, hide_rows(config, config.routes["r"]).cases)):
            assert "row 2" in shown
            assert "AT" not in shown


@both_kinds
async def test_a_new_row_releases_its_message_and_earlier_ones_keep_their_rows(kind, tmp_path):
    more = f'[bus]\nadmin = "127.0.0.1:1"\n{USERS}{user_section("edda", "editor")}'
    text = configured(f'{kind}, editors = ["edda"]', more)
    async with open_table_bus(tmp_path, text, {"lookups/t.csv": KEYS.encode()}) as bus:
        earlier = await bus.harness.send("r", '{"country":"AT"}')
        await send(bus.harness, country="FR")
        await bus.change("t.csv", key="FR", to="leipzig")
        await bus.harness.settled()
        assert reached(bus.harness) == ["leipzig", "hamburg"]
        past = create_control_bus(bus.bus).past_configs
        assert (await past.recall_cases(await past.read_journey(earlier.id), Redactor(past.config)))[-1].case == "AT"


@pytest.mark.parametrize(
    ("options", "rows", "problem"),
    [
        (WHEN, f"{DEPOTS}FR,,,lepzig\n", 't.csv:5:6 E206.*did you mean "leipzig"'),
        (f'{WHEN}, allow = ["hamburg"]', DEPOTS, "t.csv:2:21 E630"),
        (WHEN, f"{DEPOTS}FR,,=> 3,leipzig\n", "t.csv:5:5 E354"),
        ('when = { a = "body.a" }', "a,to,map\n1,leipzig,\n2,leipzig,gone\n", "t.csv:3:11 E207"),
        (WHEN, KEYS, 'no column "country"'),
        ('when = { a = "body.a" }', "a,key,to\n1,2,leipzig\n", "name it in when"),
        ('when = { key = "body.a +" }', KEYS, "routes.toml:8"),
        ('when = { to = "body.to" }', KEYS, "cannot have conditions"),
        (f'{WHEN}, types = {{ zip = "text" }}', DEPOTS, 'when has no column "zip"'),
        (f'{WHEN}, on = "body.a"', DEPOTS, "either on or when"),
        ("when = {}", DEPOTS, "either on or when"),
        ('on = "body.a", decimal = ","', KEYS, "only for a table with when"),
    ],
)
async def test_a_fault_is_reported_at_its_place(options, rows, problem):
    with pytest.raises(ConfigError, match=problem):
        async with running(options, rows):
            pass
