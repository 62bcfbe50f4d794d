"""`with` of a request can be a map: a named one, or one that is written in place."""

import json

import pytest
from support.config_schema import fits
from support.message_outcomes import fate
from support.small_configs import find_problems, lint_messages, loaded, registry, written

from esb import Reply
from esb.config.tools.affected_routes import affected_routes
from esb.config.tools.diff import compare_configs
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:9/erp"
only_reads = true
[route.r]
from = { http = "POST /r" }
do = [{ read = "json" },
STEP]
to = ["out"]
[target.out]
memory = "out"
[map.line]
sku = 'item.sku'
[map.sale]
ref = 'body.ref'
lines = { each = 'body.lines', map = "line" }
"""
ORDER = '{"ref": "A", "lines": [{"sku": "x"}]}'
STEPS = {
    "enrich": '{ enrich = "erp", into = "local.a", with = WITH }',
    "ask": '{ ask = ["erp"], into = "local.a", with = WITH }',
    "saga": '{ saga = [{ ask = "erp", with = WITH }] }',
    "loop": '{ loop = "erp", into = "local.a", while = "false", most = 2, with = WITH }',
}
REQUESTS = {
    '{ map = "sale" }': {"ref": "A", "lines": [{"sku": "x"}]},
    "{ map = 'line', each = 'body.lines' }": [{"sku": "x"}],
    """{ id = 1, call.name = { text = "a.b" }, "let r" = 'body.ref', params = '[r]' }""": {
        "id": 1, "call": {"name": "a.b"}, "params": ["A"],
    },
}  # fmt: skip
ASKING = """[target.shop]
http = "POST http://127.0.0.1:9/shop"
ask_first = { target = "erp", after = "5s", arrived = "reply.n > 0", not_arrived = "reply.n == 0", with = WITH }
"""


def config(request: str, step: str = "enrich") -> str:
    if step == "ask_first":
        return CONFIG.replace("STEP", "").replace('["out"]', '["out", "shop"]') + ASKING.replace("WITH", request)
    return CONFIG.replace("STEP", STEPS[step].replace("WITH", request))


@pytest.mark.soak(ci_step=3)
@pytest.mark.slow
@pytest.mark.parametrize("step", [*STEPS, "ask_first"])
@pytest.mark.parametrize("request_text", REQUESTS)
async def test_the_request_is_the_result_of_the_map(step: str, request_text: str) -> None:
    text = config(request_text, step)
    assert fits(text)
    async with open_harness(text) as bus:
        bus.targets["erp"].answer(Reply(body=b'{"n": 1}'))
        if step == "ask_first":
            bus.targets["shop"].answer("timeout")
        uid = (await bus.send("r", ORDER)).id
        await bus.advance(60)
        assert [json.loads(body) for body in bus.targets["erp"].bodies] == [REQUESTS[request_text]]
        assert await fate(bus, uid) == ("done", "")


async def test_a_map_that_fails_sends_nothing_and_names_its_field() -> None:
    async with open_harness(config("{ a = 'body.none + 1' }")) as bus:
        uid = (await bus.send("r", ORDER)).id
        await bus.settled()
        state, reason = await fate(bus, uid)
        assert (state, bus.targets["erp"].received) == ("quarantined", [])
        assert "with.a" in reason


@pytest.mark.parametrize("step", ["enrich", "saga", "ask_first"])
@pytest.mark.parametrize(
    ("request_text", "code", "word"),
    [
        ('{ map = "sael" }', "E207", 'sael" }'),
        ("{ map = 'lien', each = 'body.lines' }", "E207", "lien'"),
        ("{ a = 'body.ref', b = 'item.sku' }", "E221", "item.sku"),
        ("{ a = 'body.ref', b = [1] }", "E174", "[1]"),
        ("{ a = 'body.ref', b = 'local.none' }", "E821", "local.none"),
    ],
)
def test_a_fault_is_reported_where_it_stands(step: str, request_text: str, code: str, word: str) -> None:
    text = config(request_text, step)
    (found,) = lint_messages(text)
    line, column = map(int, found.removeprefix("warning ").split()[0].split(":"))
    assert code in found
    assert text.splitlines()[line - 1][column - 1 :].startswith(word)


def test_a_text_without_its_quotes_gets_advice() -> None:
    (found,) = lint_messages(config('{ method = "model.sale.create" }'))
    assert found.endswith('write { text = "model.sale.create" } for a string')


@pytest.mark.parametrize("step", ["enrich", "saga", "ask_first"])
def test_the_checks_of_maps_see_a_request(step: str) -> None:
    text = config('{ map = "sale" }', step)
    assert lint_messages(text, whole=True) == []
    assert any("E178" in line for line in lint_messages(text.replace('{ read = "json" },', "")))
    assert affected_routes(loaded(text), loaded(text.replace("item.sku", "item.code"))) == {"r"}


def test_a_field_that_an_earlier_map_does_not_make_is_reported() -> None:
    text = config("{ a = 'body.reff' }").replace('"json" },', '"json" }, { map = "sale" },')
    assert any('did you mean "ref"' in line for line in lint_messages(text))


def test_a_constant_question_is_refused() -> None:
    (found,) = lint_messages(config("{ id = 1, all = '[]' }", "ask_first"))
    assert "the question is the same for every message" in found


def test_the_plan_shows_a_changed_inline_map_at_its_step() -> None:
    (change,) = compare_configs(loaded(config("{ a = 'body.ref' }")), loaded(config("{ a = 'body.id' }")))
    assert (change.kind, change.name) == ("route", "r")
    assert "a = body.id" in change.text


def test_a_map_is_no_key_of_a_lookup(tmp_path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "units.csv").write_text("code,name\na,b\n")
    text = config("{ a = 'body.ref' }").replace('enrich = "erp"', 'enrich = "units"')
    file = written(tmp_path, text + '[lookup.units]\ncsv = "units.csv"\nkey = "code"\n')
    assert any(
        "with must be the key of a row, not a map" in problem.message for problem in find_problems(file, registry())
    )
