"""The remedy of an error or a guess gives a text that works."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.workbench import CONFIG, ROUTE, sample

from esb.features.workbench.trial.__main__ import JobRunner

pytestmark = pytest.mark.slow
RUNNER = JobRunner()
ITEMS = "\n[map.line]\na = 'item.A'\n"
XML = """<D><S k="a"><Id>1</Id><N><A>1</A></N><N><A>2</A></N></S><S k="a"><Id>2</Id><N><A>3</A></N></S><Empty/></D>"""


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def with_route(lines: str, step: str = '{ map = "invoice" }') -> str:
    return f"# \N{GRINNING FACE}\n[map.invoice]\n{lines}\n{ITEMS}" + ROUTE.replace('{ map = "invoice" }', step)


async def try_text(text: str, content: str = XML) -> Any:
    sections = ["route.invoices", "map.invoice", "map.line"]
    work = {
        "route": "invoices",
        "file": "routes.toml",
        "sections": sections,
        "text": text,
        "samples": [sample(content)],
    }
    job = {"action": "try", "main_file": str(Path("routes.toml").absolute()), "texts": {"routes.toml": CONFIG}}
    return (await RUNNER.run(json.dumps({**job, "is_guarded": True, "work": work}).encode()))["result"]


async def mend(text: str, kind: str) -> str:
    """The text with all remedies of one kind, from one trial."""
    faults = (await try_text(text))["faults"]
    found = [one for fault in faults for one in fault.get("remedies", ()) if one["kind"] == kind]
    assert found, faults
    edits = {edit["start"]: edit for one in reversed(found) for edit in one["edits"]}
    for start, edit in sorted(edits.items(), reverse=True):
        assert text.startswith(edit["old"], start)
        text = text[:start] + edit["new"] + text[start + len(edit["old"]) :]
    return text


async def result_of(text: str, content: str = XML) -> Any:
    tried = await try_text(text, content)
    assert [fault for fault in tried["faults"] if fault["severity"] == "error"] == []
    return json.loads(tried["outputs"][0]["text"])


async def test_all_missing_fields_become_optional_after_one_trial() -> None:
    lines = """"let sum" = 'decimal(body.D.Empty)'
"let ship" = 'body.D.Ship'
copy = 'body.D.Note'  # a comment
converted = 'int(body.D.Empty)'
calculated = '''decimal(body.D.Price)
  * 2'''
quoted = "body.D['Note'] + '!'"
twice = 'sum * 2'
city = 'ship.City'
"..." = 'body.D.More'
list = { each = 'body.D.Lines.Line', map = "line" }
groups = { each = 'body.D.S', by = 'item.Kind', map = "group" }
[map.group]
id = 'item.Id'
note = 'item.Note'"""
    text = await mend(await mend(with_route(lines), "optional"), "optional")  # the groups hid the errors of their map
    assert "copy = 'optional(body.D.Note)'  # a comment" in text
    assert await result_of(text) == {"list": [], "groups": [{"id": "1"}]}


async def test_only_the_missing_item_of_a_written_list_or_object_becomes_optional() -> None:
    lines = """names = '[body.D.Name, "b"]'\nrows = 'body.D.S.map(s, {"id": s.Id, "note": s.Note})'"""
    assert await result_of(await mend(with_route(lines), "optional")) == {
        "names": ["b"],
        "rows": [{"id": "1"}, {"id": "2"}],
    }


async def test_an_optional_list_still_takes_all_matches_of_its_selector() -> None:
    text = await mend(with_route("""list = { each = 'body.D.More.N[@k=a]', map = "line" }"""), "optional")
    assert await result_of(text) == {"list": []}
    two = '<D><More><N k="a"><A>1</A></N><N k="a"><A>2</A></N></More></D>'
    assert await result_of(text, two) == {"list": [{"a": "1"}, {"a": "2"}]}


async def test_the_constants_of_an_absent_group_and_the_attributes_of_an_absent_text_go_with_them() -> None:
    lines = """"let order" = 'body.D'
version = 2
buyer.kind = { text = "firm" }
buyer.name = 'order.Buyer.Name'
meta.kind = { text = "order" }
meta.note = 'body.D.Note'
fee."#text" = 'body.D.Fee'
fee."@unit" = { text = "EUR" }
fee."@of" = 'body.D.S[0].Id'"""
    text = await mend(with_route(lines), "optional")
    assert await result_of(text) == {"version": 2, "meta": {"kind": "order"}}
    whole = await result_of(text, "<D><Buyer><Name>B</Name></Buyer><Fee>5</Fee><S><Id>1</Id></S></D>")
    assert whole["buyer"] == {"kind": "firm", "name": "B"}
    assert whole["fee"] == {"#text": "5", "@unit": "EUR", "@of": "1"}


async def test_all_items_are_taken_in_a_field_a_named_value_and_the_list_of_a_step() -> None:
    lines = """"let ids" = 'body.D.S.Id'
ids = 'ids'
numbers = 'int(body.D.S.Id)'
list = { each = 'body.D.S.N', map = "line" }"""
    rows = [{"a": "1"}, {"a": "2"}, {"a": "3"}]
    assert await result_of(await mend(with_route(lines), "all")) == {"ids": ["1", "2"], "numbers": [1, 2], "list": rows}
    in_step = with_route("a = 1", """{ map = "line", each = 'body.D.S.N' }""")
    assert await result_of(await mend(in_step, "all")) == rows
    absent = with_route("a = 1", """{ map = "line", each = 'body.D.More.N' }""")
    assert await result_of(await mend(absent, "optional")) == []


GUESSES = """# GUESS a.b: also fits: body.D.S[1].Id
# if it is a code: a.b = 'lookup("b", body.D.S[0].Id)'
a.b = { text = "1" }
"c=" = 'body.D.S[0].Id'  # GUESS c=: also fits: "x"
d = 1  # GUESS d: a constant"""


async def test_a_guess_is_listed_once_and_takes_its_other_rule_or_keeps_its_own() -> None:
    text = with_route(GUESSES)
    assert [fault["code"] for fault in (await try_text(text))["faults"] if fault["line"] < 8] == ["GUESS"] * 3
    assert await mend(text, "other") == with_route(
        """a.b = 'body.D.S[1].Id'\n"c=" = '"x"'\nd = 1  # GUESS d: a constant"""
    )
    assert await mend(text, "keep") == with_route("""a.b = { text = "1" }\n"c=" = 'body.D.S[0].Id'\nd = 1""")


@pytest.mark.parametrize(
    "lines",
    [
        "a = 'body.D.S.map(s, s.N[1].A)'",
        "total = 'body.D.S.map(s, int(s.N[1].A)).sum()'",
        """"let seconds" = 'body.D.S.map(s, s.N[1].A)'\na = 'seconds'""",
        """a = '[body.D.Name, "b"].join(" ")'""",
        """a = '[body.D.Name] + ["b"]'""",
        """a = { each = 'body.D.S.map(s, s.N[1].A)', map = "line" }""",
    ],
)
async def test_no_remedy_drops_all_items_because_one_lacks_a_field(lines: str) -> None:
    tried = await try_text(with_route(lines), XML.replace("<A>3</A></N>", "<A>3</A></N><N><B>4</B></N>"))
    assert [(one["code"], one["remedies"]) for one in tried["faults"] if one["severity"] == "error"] == [("M251", [])]


@pytest.mark.parametrize(
    "other", ["body.D.BuyerRef", 'default(body.D.Buyer.Ref, "r")', 'body.D.Buyer.A == 1 ? "" : "r"']
)
async def test_a_constant_stays_while_its_group_has_another_value(other: str) -> None:
    text = await mend(with_route(f"b.kind = 1\nb.name = 'body.D.Buyer.Name'\nb.ref = '{other}'\nc = 2"), "optional")
    assert await result_of(text, "<D><BuyerRef>r</BuyerRef></D>") == {"b": {"kind": 1, "ref": "r"}, "c": 2}
