"""`[[test]]`: passing and failing tests, and the text of a failure (R20)."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.small_configs import errors, registry, written

from esb.cli import esb
from esb.config.loader import load
from esb.testing.config_tests import Result, run_tests

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.bank]
memory = "bank"
[target.wms]
memory = "wms"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json", bad = "reply 422" }]
cases = [
  { name = "big", when = 'body.total > 1000', to = ["bank", "wms"] },
  { name = "rest", otherwise = true, to = ["wms"] },
]
[route.asked]
from = { memory = "asked", reply = "from:bank" }
do = [{ read = "json" }]
to = ["bank"]
[route.once]
from = { memory = "once", reply = "200 after stored" }
do = [{ read = "json" }, { set = { "body.at" = 'string(now)' } }]
once = "{body.id}"
to = ["wms"]
"""
BIG = """route = "orders"\ngiven = { text = '{"total": 1001.10, "items": [1, 2]}' }\n"""


async def results(folder: Path, *tests: str, **files: str) -> dict[str, Result]:
    """The results of these tests, by name. Each test is given as the lines under a `[[test]]`."""
    text = CONFIG + "".join(f'[[test]]\nname = "{number}"\n{lines}\n' for number, lines in enumerate(tests))
    config = load(written(folder, text, **files), registry(), include_tests=True)
    return {result.name: result for result in await run_tests(config, registry())}


PASS = {
    "a target is tried until it takes the message, after the time it asked for": BIG
    + """answers = { bank = ["timeout", "503 Retry-After=60", "200"] }
expect = { case = "big", delivered = { bank = 1, wms = 1 }, tries = { bank = 3, wms = 1 }, within = "2m" }""",
    "a day of retries": BIG
    + """answers = { bank = ["down for 24h"] }
expect = { delivered = { bank = 1, wms = 1 }, ends = { bank = "delivered" }, state = "done", within = "25h" }""",
    "a delivery dies when its time is over": BIG
    + """answers = { bank = ["422"] }
expect = { delivered = { wms = 1 }, ends = { bank = "dead", wms = "delivered" }, state = "dead" }""",
    "a body is the text exactly, or has a part, or holds a condition": BIG
    + """[test.expect]
bodies = { bank = { total = 1001.1, items = [1, 2] }, wms = '{"total": 1001.10, "items": [1, 2]}' }
holds = { bank = 'size(body.items) == 2 && body.total > 1000' }
reply = 202""",
    "the sender is refused": """route = "orders"\ngiven = { text = '{"total": ' }\nexpect = { reply = 422, delivered = {} }""",
    "the sender hears the status that its route gives": """route = "once"\ngiven = { text = '{"id": 1}' }
expect = { reply = 200 }""",
    "the sender hears what the target answers": """route = "asked"\ngiven = { text = '{}' }
answers = { bank = ["down", { text = '{"left": 7}' }] }
expect = { reply = { status = 200, body = { left = 7 } }, delivered = { bank = 1 } }""",
}


@pytest.mark.slow
async def test_a_test_passes_when_the_expected_outcome_comes_r20(tmp_path: Path) -> None:
    found = await results(tmp_path, *PASS.values())
    assert {name: found[str(number)].failures for number, name in enumerate(PASS)} == dict.fromkeys(PASS, ())


CRASHES = {
    "after send": ('"total": 1', "delivered = { wms = 1 }, tries = { wms = 2 }"),
    "after answer": ('"total": 1', "delivered = { wms = 1 }, tries = { wms = 1 }"),
    "after commit": ('"total": 1', "delivered = { wms = 2 }, tries = { wms = 2 }"),
}


@pytest.mark.slow
async def test_a_bus_that_dies_loses_nothing_and_repeats_with_the_same_id_r13(tmp_path: Path) -> None:
    """After the commit the sender knows nothing: it sends again, and only a once-key tells that it is the same."""
    once = (
        'route = "once"\ngiven = { text = \'{"id": 7}\' }\ncrash = "after commit"\nexpect = { delivered = { wms = 1 } }'
    )
    tests = [
        f'route = "orders"\ngiven = {{ text = \'{{{body}}}\' }}\ncrash = "{point}"\nexpect = {{ {expected} }}'
        for point, (body, expected) in CRASHES.items()
    ]
    found = await results(tmp_path, *tests, once)
    assert [result.failures for result in found.values()] == [()] * 4


async def test_a_crash_that_never_comes_fails_the_test(tmp_path: Path) -> None:
    lines = 'route = "orders"\ngiven = { text = "no" }\ncrash = "after send"\nexpect = { delivered = { wms = 1 } }'
    (result,) = (await results(tmp_path, lines)).values()
    assert "E191" in result.failures[0]


async def test_a_failed_test_says_every_difference_and_why_the_message_went_there(tmp_path: Path) -> None:
    expected = """[test.expect]
case = "rest"
reply = 200
delivered = { wms = 1 }
bodies = { bank = { total = 1, items = [1, 3], more = true }, wms = '{"total": 1001.20, "items": [1, 2]}' }
holds = { bank = 'body.total > 2000' }"""
    (result,) = (await results(tmp_path, BIG + expected)).values()
    assert result.failures == (
        "reply: expected 200, it was 202",
        "case: expected rest, it was big",
        "delivered: expected wms 1, it was bank 1, wms 1",
        "bodies of bank:\n  total: expected 1, it was 1001.10\n  items[1]: expected 3, it was 2\n"
        "  more: expected true, it is missing",
        "bodies of wms:\n  total: expected 1001.20, it was 1001.10",
        "holds of bank:\n  body.total > 2000 is not true\n  body.total is 1001.10",
    )
    assert result.explained is not None
    assert ("case", "big", True) in [(line.kind, line.name, line.taken) for line in result.explained.lines]


async def test_a_refused_message_takes_no_case_and_no_silence_is_a_pass(tmp_path: Path) -> None:
    refused = 'route = "orders"\ngiven = { text = "no" }\nexpect = { '
    found = await results(tmp_path, refused + 'reply = 422, case = "rest" }', refused + "delivered = {} }")
    assert [result.failures[0].startswith("refused with 422: ") for result in found.values()] == [True, True]


async def test_a_test_that_times_out_names_what_still_waits(tmp_path: Path) -> None:
    lines = 'answers = { bank = ["down for 1h"] }\nexpect = { delivered = { wms = 1 }, within = "10m" }'
    (result,) = (await results(tmp_path, BIG + lines)).values()
    assert result.failures[0].startswith("within: not finished after 10m: bank (tried ")


@pytest.mark.slow
async def test_each_test_gets_a_fresh_bus(tmp_path: Path) -> None:
    """The same once-key, the same hour: no test sees what another did."""
    at = 'expect = { delivered = { wms = 1 }, bodies = { wms = { at = "2025-06-15T15:06:40Z" } } }'
    same = f'route = "once"\ngiven = {{ text = \'{{"id": 7}}\' }}\n{at}'
    away = same + '\nanswers = { wms = ["down for 2h"] }'
    found = await results(tmp_path, same, away, same)
    assert [result.failures for result in found.values()] == [()] * 3


async def test_a_target_that_opens_on_monday_is_open_in_a_test(tmp_path: Path) -> None:
    test = "[[test]]\nname = '{}'\nroute = 'a'\ngiven = {{ text = '' }}\nexpect = {{ delivered = {{ wms = 1 }} }}\n"
    route = "[route.a]\nfrom = { memory = 'a' }\nto = ['wms']\n"
    head = CONFIG.replace('memory = "wms"', 'memory = "wms"\npaused = "go-live on Monday"')
    config = load(written(tmp_path, head + route + test.format(1) + test.format(2)), registry())
    assert [result.failures for result in await run_tests(config, registry())] == [(), ()]


@pytest.mark.slow
def test_a_file_goes_into_a_route_without_a_bus_and_shows_what_each_target_would_get(tmp_path: Path) -> None:
    def sent(text: str) -> tuple[int, dict[str, Any]]:
        (tmp_path / "order.json").write_text(text)
        words = ["asked" if text == "{}" else "orders", str(tmp_path / "order.json"), "--dry", "--json"]
        result = CliRunner().invoke(esb, ["send", *words, "-f", str(written(tmp_path, CONFIG))])
        return result.exit_code, json.loads(result.output)

    code, answer = sent('{"total": 2000}')
    assert (code, answer["state"]) == (0, "done")
    assert {item["target"]: item["body"]["text"] for item in answer["deliveries"]} == dict.fromkeys(
        ("bank", "wms"), '{"total": 2000}'
    )
    code, answer = sent("no")
    assert (code, answer["status"], answer["state"], answer["deliveries"]) == (1, 422, "refused", [])
    assert sent("{}")[1]["status"] == 200


async def test_tests_stand_in_files_of_their_own_and_their_files_beside_them(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests" / "big.json").write_text('{"total": 5000}')
    beside = '[[test]]\nname = "b"\nroute = "orders"\ngiven = { file = "big.json" }\nexpect = { case = "big" }\n'
    found = await results(tmp_path, tests__orders=beside)
    assert found["b"].passed
    assert load(tmp_path / "routes.toml", registry()).tests == ()


def test_a_file_of_tests_holds_tests_alone_and_each_name_once() -> None:
    test = '[[test]]\nname = "x"\nroute = "orders"\ngiven = { text = "" }\nexpect = { parts = 0 }\n'
    found = errors(CONFIG + test, tests__a=test + "[bus]\nname = 'x'\n")
    assert [line.split(";")[0] for line in found] == [
        'a.toml:2:8 E105 test "x" is defined twice',
        "a.toml:6:2 E190 bus is not allowed in a file of tests, only [[test]]",
    ]


WRONG = {
    'crash = "later"\nexpect = { parts = 0 }': "E113",
    'expect = { ends = { wms = "gone" } }': '"gone" is not a state of a delivery',
    'expect = { within = "5m" }': "expect is empty",
    "expect = { parts = 0, within = 5 }": "a duration needs its unit",
    'expect = { bodies = "x" }': "bodies needs a value for each target",
    "expect = { holds = { wms = 'body.x ==' } }": "E220",
    "expect = { tries = { wsm = 1 } }": 'no target named "wsm"',
    "answers = { wms = [{ status = 500 }] }\nexpect = { parts = 0 }": "this is not a response",
}


@pytest.mark.slow
@pytest.mark.parametrize(("lines", "output"), WRONG.items())
def test_an_invalid_test_is_reported_before_it_runs(lines: str, output: str) -> None:
    (line,) = errors(f"{CONFIG}[[test]]\nname = 'x'\nroute = 'orders'\ngiven = {{ text = '' }}\n{lines}\n")
    assert output in line


GATHERING = """
[route.pairs]
from = { memory = "pairs" }
do = [{ read = "json" }, STEPS]
cases = [
  { name = "pair", when = 'size(body) == 2', drop = "complete" },
  { name = "alone", otherwise = true, park = "incomplete" },
]
"""
GATHER = '{ gather = "all", until = { count = "2", max_age = "4h" } }'


async def run_pairs(folder: Path, steps: str, given: str, expect: str) -> Result:
    lines = f'route = "pairs"\ngiven = {{ {given} }}\nexpect = {{ {expect} }}'
    return (await results(folder, lines + GATHERING.replace("STEPS", steps)))["0"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "given", "case", "other"),
    [
        (GATHER, 'text = "{}"', "alone", "pair"),
        (GATHER, 'text = "{}", before = ["{}"]', "pair", "alone"),
        (GATHER, 'text = "{}", before = ["{}", "{}"]', "alone", "pair"),
        (f"{GATHER}, {GATHER}", 'text = "{}", before = ["{}", "{}", "{}"]', "pair", "alone"),
        ('{ split = "body" }, { gather = "split" }', 'text = "[{}, {}]"', "pair", "alone"),
    ],
)
async def test_the_case_after_gather_is_expected_and_explained(
    tmp_path: Path, steps: str, given: str, case: str, other: str
) -> None:
    result = await run_pairs(tmp_path, steps, given, f'case = "{other}"')
    assert result.failures == (f"case: expected {other}, it was {case}",)
    assert [line.name for line in result.explained.lines if line.kind == "case" and line.taken] == [case]


@pytest.mark.slow
@pytest.mark.parametrize(("steps", "state"), [("", "parked"), ("", "unmatched"), (GATHER, "gathered")])
async def test_the_expected_state_belongs_to_the_given_message(tmp_path: Path, steps: str, state: str) -> None:
    result = await run_pairs(tmp_path, steps, 'text = "{}"', f'case = "alone", state = "{state}"')
    assert result.failures == ()
