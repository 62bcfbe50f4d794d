"""The forms of a map, from routes.toml to the result, and what `esb check` says about them."""

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from esb.expressions import Environment
from tests.support.dry_runs import run_command
from tests.support.maps import compiled

ROWS = {"id": "R", "rows": [{"order": "1", "n": 1}, {"order": "2", "n": 2}, {"order": 1.0, "n": 3}]}
ORDER = """<O><Party role="BY"><Name lang="en">Ada</Name></Party><Party role="DP"><Name>Bob</Name></Party>
<Party role="DP"><Name>Cy</Name></Party><Lines><Line><Qty unit="kg">2</Qty></Line></Lines><Notes/></O>"""
MAP = '{ map = "m" }'


class Project:
    """A route that reads a body, runs one step, and writes JSON."""

    def __init__(self, folder: Path, maps: str, step: str = MAP, read: str = "json") -> None:
        self._file = folder / "routes.toml"
        self._file.write_text(
            f'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.out]\nmemory = "out"\n'
            f'[route.a]\nfrom = {{ memory = "a" }}\nto = ["out"]\n'
            f'do = [{{ read = "{read}" }}, {step}, {{ write = "json" }}]\n' + (maps and f"[map.m]\n{maps}\n")
        )

    def check(self) -> str:
        return "\n".join(re.findall(r"(?m):\d+:\d+ ([EW]\d+ .*)", run_command("check", "-f", str(self._file))[1]))

    def send(self, body: Any) -> Any:
        """The delivered body, or the whole answer as a text."""
        message = self._file.with_name("message")
        message.write_text(body if isinstance(body, str) else json.dumps(body))
        output = run_command("send", "a", str(message), "--dry", "--json", "-f", str(self._file))[1]
        sent = json.loads(output).get("deliveries") if output.startswith("{") else None
        return json.loads(sent[0]["body"]["text"]) if sent else output


Make = Callable[..., Project]


@pytest.fixture
def project(tmp_path: Path) -> Make:
    return lambda *arguments, **options: Project(tmp_path, *arguments, **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "maps", "result"),
    [
        ("""{ map = "m", each = 'body.rows' }""", "at = 'index'\nof = 'outer.id'", [{"at": n, "of": "R"} for n in range(3)]),
        ("""{ map = "m", each = 'body.gone' }""", "n = 'item.other'", []),
        ("""{ map = "m", each = 'body.rows', by = 'item.order' }""", "n = 'group[*].n'", [{"n": [1, 3]}, {"n": [2]}]),
        ("""{ map = "m", each = 'body.rows[order=1]', into = "body.rows" }""", "n = 'item.n'", {"id": "R", "rows": [{"n": 1}, {"n": 3}]}),
        (MAP, """o = { each = 'body.rows', by = ['item.order', 'item.n > 2'], map = "o" }\n[map.o]\nn = '[index, item.n]'""", {"o": [{"n": [0, 1]}, {"n": [1, 2]}, {"n": [2, 3]}]}),
        (MAP, """o = { each = 'body.rows', by = 'item.order', map = "o" }\n[map.o]\nl = { each = 'group', map = "l" }\n[map.l]\nn = '[outer.n, index, size(group)]'""",
         {"o": [{"l": [{"n": [1, 0, 2]}, {"n": [1, 1, 2]}]}, {"l": [{"n": [2, 0, 1]}]}]}),
        (MAP, """"let lines" = { each = 'body.rows', map = "l" }\ntotal = 'lines[*].d.sum()'\nfirst = 'lines[0]'\n[map.l]\nd = 'item.n * 2'""", {"total": 12, "first": {"d": 2}}),
        (MAP, """a.x = 1\n"let id" = 'body.id'\n"let both" = 'id + "!"'\na.y = 'both'""", {"a": {"x": 1, "y": "R!"}}),
        (MAP, """"let ship" = 'body.gone'\na = 'default(ship.x, 1)'\nb = 'has(ship.x) || has(ship)'\nc = 'optional(ship.x)'""", {"a": 1, "b": False}),
        (MAP, """"let ones" = 'body.rows[order=1]'\n"let two" = 'body.rows[order=2]'\na = 'ones.n.sum()'\nb = 'two.n'\nc = 'size(ones)'""", {"a": 4, "b": 2, "c": 2}),
        (MAP, """"let code" = '{"R": "red"}'\n"let n" = 2\na = 'code.R'\nb = 'default(code.G, n)'""", {"a": "red", "b": 2}),
        (MAP, """"..." = ['body.without(["rows"])']\nid = '"new"'\nk."..." = ['{body.id: 1}', 'optional(body.gone)']\nk.z = 2""", {"id": "new", "k": {"R": 1, "z": 2}}),
        (MAP, """'["Sr.No."]' = 1\ncode.'["text"]' = 'body.id'\nx.'["each"]' = 2\nx.map = 3\n'["let x"]' = 4\ny.each = 5""",
         {"Sr.No.": 1, "code": {"text": "R"}, "x": {"each": 2, "map": 3}, "let x": 4, "y": {"each": 5}}),
        (MAP, """code.text = 'body.id'\ncode.system = { text = "s" }\nrate = 1.5\n"PID.5.1" = 1""", {"code": {"text": "R", "system": "s"}, "rate": 1.5, "PID": {"5": {"1": 1}}}),
        (MAP, 'a = "100"\nb = "0"\nc = "1.5"\nd = "-1"\ne = "60 * 60"\nf = { text = "0100" }', {"a": 100, "b": 0, "c": 1.5, "d": -1, "e": 3600, "f": "0100"}),
        ("""{ set = { "body.rows" = { text = "0100" } } }""", "", {"id": "R", "rows": "0100"}),
    ],
)  # fmt: skip
@pytest.mark.soak(ci_step=3)
def test_a_form_gives_its_result_without_a_warning(project: Make, step: str, maps: str, result: Any) -> None:
    made = project(maps, step)
    assert (made.check(), made.send(ROWS)) == ("", result)


def test_named_values_of_xml_are_lists_however_often_they_occur(project: Make) -> None:
    maps = """"let buyer" = 'body.O.Party[@role=BY]'
"let items" = 'body.O.Lines.Line'
"let notes" = 'body.O.Notes.Note'
"let lines" = { each = 'items', map = "line" }
buyer."..." = 'buyer.without(["@role"])'
counts = '[size(items), size(notes)]'
notes = { each = 'notes', map = "line" }
lines = 'lines'
[map.line]
qty = 'item.Qty'
by = 'buyer.Name'"""
    buyer = {"Name": {"@lang": "en", "#text": "Ada"}}
    result = {"buyer": buyer, "counts": [1, 0], "notes": [], "lines": [{"qty": "2", "by": "Ada"}]}
    assert project(maps, read="xml").send(ORDER) == result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("maps", "error"),
    [
        ("\"let to\" = 'body.O.Party[@role=DP]'\na = 'to.Name'", "map.m.a: to has 2 matches"),
        ("\"let to\" = 'body.O.Gone'\na = 'to.Name'", "map.m.a: body.O.Gone is missing"),
        ("\"let n\" = 'int(body.O.Party[@role=BY].Name)'\na = 'n'", "map.m.let n: "),
        ("\"...\" = 'body.O.Party'", "needs an object"),
        ("a = { each = 'body.O.Party', by = 'item.Nmae', map = \"p\" }\n[map.p]\nn = 1", "item.Nmae is missing"),
    ],
)
def test_an_error_names_its_place(project: Make, maps: str, error: str) -> None:
    assert error in project(maps, read="xml").send(ORDER)


def test_each_group_and_each_of_its_items_has_its_own_variables(project: Make) -> None:
    orders = "\"let lines\" = { each = 'group', map = \"line\" }\nat = 'index'\nn = 'item.n'\nlines = 'lines'"
    line = "[map.line]\nfacts = '[index, item.n, outer.n, size(group)]'"
    made = project(f"{orders}\n{line}", """{ map = "m", each = 'body.rows', by = 'item.order' }""").send(ROWS)
    assert made == [
        {"at": 0, "n": 1, "lines": [{"facts": [0, 1, 1, 2]}, {"facts": [1, 3, 1, 2]}]},
        {"at": 1, "n": 2, "lines": [{"facts": [0, 2, 2, 1]}]},
    ]


def test_rows_without_a_key_are_one_group(project: Make) -> None:
    made = project("n = 'size(group)'", """{ map = "m", each = 'body', by = 'item.k' }""")
    assert made.send([{"k": ""}, {"k": "007"}, {}, {"k": None}, {"k": 7}]) == [{"n": 3}, {"n": 1}, {"n": 1}]


@pytest.mark.slow
@pytest.mark.parametrize("last", [0, 40], ids=["ring", "chain"])
def test_maps_that_each_use_the_next_twice_are_checked_at_once(project: Make, last: int) -> None:
    uses = "a = {{ each = '{0}.a', map = 'n{1}' }}\nb = {{ each = '{0}.b', map = 'n{1}' }}\n"
    inner = "".join(f"[map.n{at}]\n{uses.format('item', at + 1 if at < 39 else last)}" for at in range(40))
    made = project(uses.format("body", 0) + inner + ("[map.n40]\nn = 'item.n'" if last else ""))
    assert made.check() == ""


def test_a_map_that_uses_itself_can_count_its_depth() -> None:
    node = {"let depth": "depth + 1", "at": "depth", "in": {"each": "item.more", "map": "node"}}
    mapping = compiled(Environment(), top={"let depth": 0, "in": {"each": "body.more", "map": "node"}}, node=node)
    assert mapping.apply({"body": {"more": [{"more": [{}]}]}}) == {"in": [{"at": 1, "in": [{"at": 2, "in": []}]}]}


@pytest.mark.slow
@pytest.mark.parametrize("text", ["9999-12-31", "0100", "030-1234", "10/2026", "1.10", "01", "12E3"])
def test_a_code_is_not_calculated_silently(project: Make, text: str) -> None:
    for maps, step in ((f'a = "{text}"', MAP), ("", f'{{ set = {{ "body.a" = "{text}" }} }}')):
        found = project(maps, step).check()
        assert found.startswith("E430")
        assert f'write {{ text = "{text}" }} for the string, or ' in found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "result"),
    [
        ("code.text = 'body.id'", {"code": {"text": "R"}}),
        ("[map.m.note]\ntext = 'body.id'", {"note": {"text": "R"}}),
        ('"Sr.No." = 1', {"Sr.No.": 1}),
    ],
)
def test_a_line_gives_the_fields_that_it_spells(project: Make, line: str, result: Any) -> None:
    assert (project(line).check(), project(line).send(ROWS)) == ("", result)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "ways"),
    [
        ("code = { text = 'body.id' }", ["""code.'["text"]' = "body.id\"""", """code = '"body.id"'"""]),
        ('"service.name" = 1', ["""'["service.name"]'""", "service.name without the quotes"]),
    ],
)  # fmt: skip
def test_a_line_with_two_meanings_is_refused(project: Make, line: str, ways: list[str]) -> None:
    found = project(line).check()
    assert found.startswith("E431")
    assert all(way in found for way in ways)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "maps", "found"),
    [
        (MAP, "a = 9999-12-31", r'E174 .*write \{ text = "9999-12-31" \}'),
        ('{ set = { "body.a" = 9999-12-31 } }', "", r'E112 .*write \{ text = "9999-12-31" \}'),
        ("{ set = { body.text = 'body.id' } }", "", r'E431 .*"body.text" = '),
        (MAP, 'a = "31.12.9999"', r'E220 .*write \{ text = "31.12.9999" \}'),
        (MAP, "a = 'index'", "E221 .*only in a map that each uses"),
        ("""{ map = "m", each = 'body.rows' }""", "a = 'group'", "E221 .*with by"),
        ("""{ map = "m", each = 'body.rows' }""", "a = 'parent.id'", "W470 .*outer"),
        ("""{ map = "m", each = 'body.rows', by = ['item.'] }""", "a = 1", "E220"),
        ("""{ map = "m", by = 'item.a' }""", "a = 1", "E111"),
        (MAP, "\"let n\" = '\"a\"'\na = 'n.x'", "E224 .*it has no fields"),
        (MAP, "\"let body\" = 1\na = 'body'", "E174 .*choose another name"),
        (MAP, '"let x" = 1', "W432 .*nothing uses x"),
        (MAP, "\"...\" = '[1]'", "E224"),
        (MAP, "a = { each = 'body.rows', by = 1, map = \"m\" }", "E174"),
    ],
)
def test_check_names_a_wrong_line(project: Make, step: str, maps: str, found: str) -> None:
    assert re.match(found, project(maps, step).check())


def test_a_path_of_remove_compares_keys_by_value(project: Make) -> None:
    body = {"rows": [{"k": "100", "n": 0}, {"k": "100.0", "n": 1}, {"k": "0100", "n": 2}]}
    made = project("", '{ remove = ["body.rows[k=100]"] }').send(body)
    assert [row["n"] for row in made["rows"]] == [2]


def test_the_paths_that_a_map_reads_lead_through_its_variables() -> None:
    top = {"let head": "body.head", "o": {"each": "body.rows", "by": "item.k", "map": "one"}}
    reads = compiled(Environment(), top=top, one={"a": "[head.id, outer.x, group[0].n, index]"}).reads()
    assert reads == {"body.head", "body.head.id", "body.x", "body.rows", "body.rows.k", "body.rows.n"}


def test_a_named_optional_leaves_its_entry_out_like_the_expression(project: Make) -> None:
    maps = """"let no" = 'optional(body.note)'\n"let id" = 'optional(body.id)'\na = '[no, id, {"no": no, "id": id}]'"""
    assert project(maps).send(ROWS) == {"a": ["R", {"id": "R"}]}


def test_plus_knows_what_a_named_value_is(project: Make) -> None:
    named = """"let net" = 'body.rows[*].n.sum()'\n"let tax" = 'net * body.rate'\n"let no" = 'default(body.no, "")'\n"""
    made = project(named + "a = '[net + tax, net + body.rate, no + body.rate, body.rows.accumulate(s, r, 0, s + r.n)]'")
    assert made.check() == ""
    assert made.send({"rows": [{"n": "1"}, {"n": "4"}], "rate": "2", "no": "7"}) == {"a": [15, 7, "72", [1, 5]]}
