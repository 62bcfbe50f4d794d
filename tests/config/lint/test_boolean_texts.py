"""`esb check` warns of a declared boolean that leaves as a string (W446), and its advice gives a real boolean."""

import json
import re
from datetime import date
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import registry, written
from support.typed_service import DOCUMENTS, FILES, config_of

from esb import Problem, Reply
from esb.admin.changes.trial_components import open_components
from esb.config.loader import load_with_problems
from esb.config.locations import write_files
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

FALSE_TEXT = re.compile('"(?:false|0)"')
JSON = '{ write = "json" }'
MAPPED = f'{{ map = "m" }}, {JSON}'
ENRICH = """{ read = "json" }, { enrich = "bank", with = { No = '"1"' }, into = "body.a" }"""
CHECKED = """{ read = "xml" }, { check = "r@1", if = 'has(body.R)' }"""
"""A check with a condition gives the read no types."""
SOAP_SOURCE = 'soap = "contracts/bank.wsdl", operation = "Ask", reply = "from:route:r"'


def copying(expression: str) -> str:
    return f"[map.m]\nx = '''{expression} '''"


async def warnings_of(config: str, folder: Path) -> list[Problem]:
    write_files(folder, {name: text.encode() for name, text in FILES.items()})
    loaded, problems = load_with_problems(written(folder, config), registry(), {})
    assert loaded is not None, problems
    problems += await open_components(loaded, registry(), date(2027, 1, 1))
    assert [problem for problem in problems if problem.severity == "error"] == []
    return [problem for problem in problems if problem.code == "W446"]


async def sent_by(config: str, documents: list[str]) -> list[Any]:
    """The JSON that the target gets for each document, which is the message or the response. No notice arises."""
    async with open_harness(config, files=FILES) as bus:
        for document in documents:
            bus.targets["bank"].answer(Reply(body=document.encode(), media_type="application/xml"))
            await bus.send("r", "{}" if "enrich" in config else document)
            await bus.advance(1)
        assert [problem.message for _, problem in bus.bus.notices.list_open()] == []
        return [json.loads(body) for body in bus.targets["out"].bodies]


async def test_a_copied_boolean_is_named_with_its_conversion(tmp_path: Path) -> None:
    config = config_of(f"{CHECKED}, {MAPPED}", "[map.m]\nx = 'body.R.Ok'")
    (warning,) = await warnings_of(config, tmp_path)
    assert warning.message.startswith('route "r": r@1 declares R.Ok as a boolean, but it leaves as a')
    assert warning.hint == "write bool(body.R.Ok), or string(body.R.Ok) to keep the string"
    assert warning.line == config.splitlines().index("x = 'body.R.Ok'") + 1
    assert await sent_by(config, DOCUMENTS[:1]) == [{"x": "false"}]
    for function, value in (("bool", False), ("string", "false")):
        cured = config.replace("body.R.Ok", f"{function}(body.R.Ok)")
        assert (await warnings_of(cured, tmp_path), await sent_by(cured, DOCUMENTS[:1])) == ([], [{"x": value}])


@pytest.mark.parametrize("keeps", [False, True])
async def test_the_advice_converts_each_boolean_of_a_document(keeps: bool, tmp_path: Path) -> None:
    before = await sent_by(config_of(f"{CHECKED}, {JSON}"), DOCUMENTS)
    added: list[str] = []
    steps = CHECKED
    while found := await warnings_of(config_of(f"{steps}, {JSON}"), tmp_path):
        advice = re.findall(r"\{ (.*?) \}", found[0].hint)[0]
        assert len(added) < 3, advice
        added.append(advice.replace("bool(", "string(").replace('"bool"', '"text"') if keeps else advice)
        fields = ", ".join(added)
        steps = CHECKED.replace('"xml"', f'"xml", types = {{ {fields} }}')
    after = await sent_by(config_of(f"{steps}, {JSON}"), DOCUMENTS)
    assert len(FALSE_TEXT.findall(json.dumps(before))) == 20
    assert after == (before if keeps else json.loads(FALSE_TEXT.sub("false", json.dumps(before))))


@pytest.mark.parametrize(
    ("expression", "named"),
    [
        ("body.R.Digit", "R.Digit"),
        ('body.R["@test"]', "R.@test"),
        ("body.R.Flag[*]", "R.Flag"),
        ('body.R.Signed["#text"]', "R.Signed"),
        ("body.R.Line", "R.Line.@gift, R.Line.Free"),
        ("body.R.Line[0].Free", "R.Line.Free"),
        ("body.R.Line[Sku=a].Free", "R.Line.Free"),
        ("body.R.Line.map(l, {'free': l.Free})", "R.Line.Free"),
        ("body.R.Line.filter(l, l.Free).first().Free", "R.Line.Free"),
        ("body.R.Line.sortBy(l, l.Sku)[0].Free", "R.Line.Free"),
        ("default(body.R.Maybe, false)", "R.Maybe"),
        ("has(body.R.Maybe) ? body.R.Maybe : null", "R.Maybe"),
        ("body.R.?Maybe", "R.Maybe"),
        ("[body.R.Word, body.R.Ok]", "R.Ok"),
        ("body.R.Word", ""),
        ("body.R.Ok ? 'yes' : 'no'", ""),
        ("body.R.Ok == true", ""),
        ("'is ' + body.R.Ok", ""),
        ('body.R.Signed["@by"]', ""),
        ("body.R.Line.filter(l, l.Free).map(l, l.Sku)", ""),
        ("body.R.Flag[*].map(f, bool(f))", ""),
    ],
)
async def test_only_an_expression_that_copies_a_boolean_is_named(expression: str, named: str, tmp_path: Path) -> None:
    found = await warnings_of(config_of(f"{CHECKED}, {MAPPED}", copying(expression)), tmp_path)
    assert [re.findall("declares (.*) as (?:a )?boolean", one.message)[0] for one in found] == [named] * bool(named)


NEXT = """[route.next]\nfrom = { route = true }\ndo = [%s]\nto = ["out"]"""
READ = f'{{ read = "xml" }}, {JSON}'
LINES = '{ split = "body.R.Line" }'
ASK_ALL = ENRICH.replace('enrich = "bank"', 'ask = ["bank"]')
WARNED = {
    "yaml": config_of(f'{CHECKED}, {{ write = "yaml" }}'),
    "msgpack": config_of(f'{CHECKED}, {{ write = "msgpack" }}'),
    "jsonl": config_of(f'{CHECKED}, {LINES}, {{ write = "jsonl" }}'),
    "field list": config_of(f'{{ read = "csv" }}, {{ split = "rows" }}, {{ check = "row@1" }}, {JSON}'),
    "other typed column": config_of(
        f'{{ read = "csv", types = {{ name = "text" }} }}, {{ split = "rows" }}, {{ check = "row@1" }}, {JSON}'
    ),
    "each": config_of(
        f"{CHECKED}, {MAPPED}", "[map.m]\nl = { each = 'body.R.Line', map = 'l' }\n[map.l]\nf = 'item.Free'"
    ),
    "let": config_of(f"{CHECKED}, {MAPPED}", "[map.m]\n'let r' = 'body.R'\nx = 'r.Ok'"),
    "spread": config_of(f"{CHECKED}, {MAPPED}", "[map.m]\n'...' = 'body.R.Line[0]'"),
    "gather": config_of(f'{CHECKED}, {LINES}, {{ gather = "split" }}, {JSON}'),
    "request": config_of(f"""{CHECKED}, {{ ask = "out", with = {{ ok = 'body.R.Ok' }} }}"""),
    "steps of a recipient": config_of(CHECKED, to=f'{{ target = "out", do = [{JSON}] }}'),
    "next route": config_of(CHECKED, NEXT % READ, to='"route:next"'),
    "route behind a source": config_of(
        "", NEXT % READ, source=SOAP_SOURCE.replace("route:r", "out"), to='"route:next", "out"'
    ),
    "accepts": config_of(
        f'{{ read = "csv" }}, {{ split = "rows" }}, {JSON}',
        '[target.crm]\nmemory = "crm"\naccepts = "row@1"',
        to='"crm"',
    ),
    "topic": config_of(
        "", '[topic.t]\ncontract = "r@1"\n' + NEXT.replace("route = true", 'topic = "t"') % READ, to='"topic:t"'
    ),
}
QUIET = {
    "check before the read": config_of(f'{{ check = "r@1" }}, {READ}'),
    "element of a wsdl": config_of(f'{{ read = "xml" }}, {{ check = "bank.wsdl#R" }}, {JSON}'),
    "no write": config_of(ENRICH),
    "ask": config_of(f"{ENRICH.replace('enrich', 'ask')}, {MAPPED}", copying("body.a.R.Ok")),
    "ask several": config_of(f"{ASK_ALL}, {MAPPED}", copying("body.a.bank.R.Ok")),
    "variable": config_of(f"{ENRICH.replace('body.a', 'local.a')}, {MAPPED}", copying("local.a.R.Ok")),
    "envelope": config_of(f"{ENRICH}, {MAPPED}", "envelope = true\n" + copying("body.a.Envelope.Body.R.Ok")),
    "rpc": config_of(f"{ENRICH}, {MAPPED}", copying("body.a.AskResponse.done"), bank="rpc"),
    "encoded": config_of(f"{ENRICH}, {MAPPED}", copying("body.a.AskResponse.done"), bank="encoded"),
    "reply": config_of(f"""{ENRICH}, {{ reply = "{{ {{'ok': body.a.R.Ok}} }}" }}""", to='"bank"'),
    "source": config_of(f'{{ read = "xml" }}, {{ reply = "{{body}}" }}, {JSON}', source=SOAP_SOURCE),
    "tap": config_of(f'{ENRICH}, {{ tap = "out" }}', to='"bank"'),
    "response route": config_of("", NEXT % READ, to='{ target = "bank", response = "route:next" }'),
    "xml": config_of(f'{CHECKED}, {{ write = "xml" }}'),
    "csv": config_of(f'{CHECKED}, {{ map = "m" }}, {{ write = "csv" }}', copying("body.R.Ok")),
    "no schema": config_of(READ),
    "typed column": config_of(
        f'{{ read = "csv", types = {{ paid = "bool" }} }}, {{ split = "rows" }}, {{ check = "row@1" }}, {JSON}'
    ),
    "json": config_of(f'{{ read = "json" }}, {{ check = "row@1" }}, {JSON}'),
    "condition": config_of(f'{CHECKED}, {{ keep = "body.R.Ok", reason = "no" }}, {MAPPED}', copying("body.R.Word")),
    "removed": config_of(f'{ENRICH}, {{ remove = ["body.a"] }}, {JSON}'),
    "unused variable": config_of(f"{ENRICH.replace('body.a', 'local.a')}, {JSON}"),
    "json for soap": config_of(f"{CHECKED}, {MAPPED}", "[map.m]\nNo = '\"1\"'\nRush = 'body.R.Ok'", to='"bank"'),
    "request for soap": config_of(f"""{CHECKED}, {{ ask = "bank", with = {{ No = '"1"', Rush = 'body.R.Ok' }} }}"""),
    "reply in xml": config_of(f'{CHECKED}, {{ reply = "{{body}}" }}'),
    "reply in words": config_of(f'{CHECKED}, {{ reply = "paid: {{body.R.Ok}}" }}'),
    "converted by the next route": config_of(
        f"{ENRICH}, {JSON}",
        NEXT % f'{{ read = "json" }}, {MAPPED}' + "\n" + copying("bool(body.a.R.Ok)"),
        to='"route:next"',
    ),
}


@pytest.mark.parametrize("name", [*WARNED, *QUIET])
async def test_each_way_into_a_format_with_booleans_is_named_and_no_other(name: str, tmp_path: Path) -> None:
    assert len(await warnings_of((WARNED | QUIET)[name], tmp_path)) == (name in WARNED)


@pytest.mark.parametrize("shape", ["r@1", "bank.wsdl#R"])
async def test_a_shape_converts_all_booleans_at_once(shape: str, tmp_path: Path) -> None:
    config = config_of(f'{{ read = "xml", shape = "{shape}" }}, {{ check = "r@1" }}, {JSON}')
    sent = json.dumps(await sent_by(config, DOCUMENTS))
    assert (await warnings_of(config, tmp_path), FALSE_TEXT.findall(sent), sent.count("false")) == ([], [], 20)
