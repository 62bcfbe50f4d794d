"""No remedy makes the value of another branch of a choice vanish."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.workbench import sample

from esb.features.workbench.trial.__main__ import JobRunner

pytestmark = pytest.mark.slow
RUNNER = JobRunner()


def text(name: str, least: int = 1, kind: str = "string") -> str:
    return f'<element name="{name}" type="{kind}" minOccurs="{least}"/>'


def group(name: str, content: str, occurs: str = "") -> str:
    return f'<element name="{name}" {occurs}><complexType><sequence>{content}</sequence></complexType></element>'


def choice(*branches: str, occurs: str = "") -> str:
    return f"<choice {occurs}>{''.join(branches)}</choice>"


IDS = choice(text("Person"), text("Company"))
TAXES = choice(group("Full", text("Amount")), group("Low", text("Amount")), group("Free", text("Why")))
ONE_OF = {"oneOf": [{"properties": {name: {"type": "string"}}, "required": [name]} for name in ("person", "firm-id")]}
ANY_OF = {
    "properties": {"person": {"type": "string"}, "firm": {"type": "string"}},
    "anyOf": [{"required": ["person"]}, {"required": ["firm"]}],
}


class Bench:
    """A route that checks a schema: the content of the element `D`, or a JSON Schema."""

    def __init__(self, schema: str | dict[str, Any], rules: str, steps: str = '{ map = "m" }') -> None:
        Path("contracts").mkdir()
        if isinstance(schema, str):
            whole = f'<schema xmlns="http://www.w3.org/2001/XMLSchema">{group("D", schema)}</schema>'
            Path("contracts/d@1.xsd").write_text(whole)
        else:
            Path("contracts/d@1.json").write_text(json.dumps(schema))
        self.text = (
            f'[route.r]\nfrom = {{ memory = "r" }}\nto = ["t"]\n'
            f'do = [{{ read = "{"xml" if isinstance(schema, str) else "json"}" }}, {{ check = "d@1" }}, {steps}, '
            f'{{ write = "json" }}]\n[map.m]\n{rules}\n'
        )

    async def ask(self, action: str, content: str) -> Any:
        sections = ["route.r", *(f"map.{name}" for name in "mn" if f"[map.{name}]" in self.text)]
        work = {"route": "r", "file": "routes.toml", "sections": sections, "text": self.text}
        config = f'esb = 2\n[defaults]\nowner = "a"\n[target.t]\nmemory = "t"\n{self.text}'
        job = {"action": action, "main_file": str(Path("routes.toml").absolute()), "texts": {"routes.toml": config}}
        job |= {"is_guarded": True, "work": work | {"samples": [sample(content)]}}
        return (await RUNNER.run(json.dumps(job).encode()))["result"]

    async def press(self, content: str) -> list[str]:
        """Presses all buttons for a sample until none is left, and gives their kinds."""
        faults = [one for one in (await self.ask("try", content))["faults"] if one["severity"] == "error"]
        assert {one["code"] for one in faults} <= {"M251"}, faults
        remedies = [remedy for fault in faults for remedy in fault["remedies"]]
        for start, edit in sorted({it["start"]: it for one in remedies for it in one["edits"]}.items(), reverse=True):
            self.text = self.text[:start] + edit["new"] + self.text[start + len(edit["old"]) :]
        return [one["kind"] for one in remedies] + (await self.press(content) if remedies else [])

    async def result(self, content: str) -> Any:
        tried = await self.ask("try", content)
        is_refused = any(one["severity"] == "error" for one in tried["faults"])
        return "refused" if is_refused else json.loads(tried["outputs"][0]["text"])


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


COMPANY = "<D><Company>C2</Company></D>"
LINES = group("Line", IDS, 'maxOccurs="unbounded"')
TWO_LINES = "<D><Line><Person>P1</Person></Line><Line><Company>C2</Company></Line></D>"
LOW = "<D><Low><Amount>7</Amount></Low></D>"
BRANCHES = {
    "an element": (IDS, "id = 'body.D.Person'", COMPANY, {"id": "C2"}),
    "a part of a text": (IDS, """id = '"#" + lower(body.D.Person)'""", COMPANY, {"id": "#c2"}),
    "a named value": (IDS, """"let d" = 'body.D'\n"let no" = 'd.Person'\nid = 'no'""", COMPANY, {"id": "C2"}),
    "a loop": (LINES, "l = 'body.D.Line.map(x, x.Person)'", TWO_LINES, {"l": ["P1", "C2"]}),
    "an item": (
        LINES,
        """l = { each = 'body.D.Line', map = "n" }\n[map.n]\nid = 'item.Person'""",
        TWO_LINES,
        {"l": [{"id": "P1"}, {"id": "C2"}]},
    ),
    "a group": (TAXES, "tax = 'int(body.D.Full.Amount)'", LOW, {"tax": 7}),
    "a list": (
        TAXES,
        """l = { each = 'body.D.Full.Amount', map = "n" }\n[map.n]\ntax = 'item'""",
        LOW,
        {"l": [{"tax": "7"}]},
    ),
    "oneOf": (ONE_OF, "id = 'body.person'", '{"firm-id":"C2"}', {"id": "C2"}),
    "anyOf": (ANY_OF, """id = 'body["person"]'""", '{"firm":"C2"}', {"id": "C2"}),
}


@pytest.mark.parametrize("name", BRANCHES)
@pytest.mark.soak(ci_step=4)
async def test_the_button_for_a_branch_reads_the_other_one(name: str) -> None:
    schema, rules, content, wanted = BRANCHES[name]
    bench = Bench(schema, rules)
    assert (await bench.press(content), await bench.result(content)) == (["branch"], wanted)


async def test_the_parts_of_a_split_and_the_list_of_a_step_have_their_choices() -> None:
    bench = Bench(LINES, "id = 'item.Person'", """{ map = "m", each = 'body.D.Line' }""")
    assert await bench.press(TWO_LINES) == ["branch"]
    bench.text = (
        bench.text.partition("{ map")[0]
        + """{ split = "body.D.Line" }, { map = "m" }, { write = "json" }]\n[map.m]\nid = 'body.Person'"""
    )
    assert await bench.press(TWO_LINES) == ["branch"]


@pytest.mark.parametrize(
    ("schema", "rules", "content"),
    [
        (TAXES, "tax = 'body.D.Full.Amount'", "<D><Free><Why>export</Why></Free></D>"),
        (TAXES, """"let t" = 'body.D.Full'\ntax = 't.Amount'""", "<D><Free><Why>export</Why></Free></D>"),
        (choice(text("Day", kind="date"), text("Week", kind="int")), "day = 'body.D.Day'", "<D><Week>7</Week></D>"),
        (choice(f"<sequence>{text('A')}{text('B')}</sequence>", text("Company")), "a = 'body.D.A'", COMPANY),
    ],
)
async def test_a_branch_without_a_counterpart_stays_refused(schema: str, rules: str, content: str) -> None:
    bench = Bench(schema, rules)
    assert "optional" not in await bench.press(content)
    assert await bench.result(content) == "refused"


async def test_a_rule_becomes_optional_only_after_it_reads_each_branch() -> None:
    schema = choice(text("Person"), text("Company"), occurs='minOccurs="0"')
    bench = Bench(text("No") + schema, "no = 'body.D.No'\nid = 'body.D.Person'")
    assert await bench.press("<D><No>1</No></D>") == ["branch", "optional"]
    assert await bench.result("<D><No>1</No><Company>C2</Company></D>") == {"no": "1", "id": "C2"}


@pytest.mark.parametrize(
    ("schema", "rules", "content"),
    [
        (text("Person", 0) + text("Company"), "a = 1\nperson = 'body.D.Person'", COMPANY),
        (
            choice(group("Low", text("Amount") + text("Note", 0)), text("Free")),
            "a = 1\nnote = 'body.D.Low.Note'",
            LOW,
        ),
        (
            choice(f"<sequence>{text('Company')}{text('Note', 0)}</sequence>", text("Free")),
            "a = 1\nnote = 'body.D.Note'",
            COMPANY,
        ),
    ],
)
async def test_a_field_stays_optional_where_no_value_is_lost(schema: str, rules: str, content: str) -> None:
    assert await Bench(schema, rules).press(content) == ["optional"]


@pytest.mark.parametrize(("content", "persons"), [(COMPANY, []), ("<D><Person>P</Person></D>", ["P"])])
async def test_a_branch_of_a_choice_that_repeats_is_a_list(content: str, persons: list[str]) -> None:
    schema = choice(text("Person"), text("Company"), occurs='minOccurs="0" maxOccurs="unbounded"')
    assert await Bench(schema, "a = 1\nperson = 'body.D.Person'").result(content) == {"a": 1, "person": persons}


async def test_a_branch_is_null_only_if_the_map_reads_the_other_one() -> None:
    bench = Bench(IDS, "person = 'body.D.Person'\ncompany = 'body.D.Company'")
    assert await bench.result(COMPANY) == {"person": None, "company": "C2"}


async def test_the_variants_refuse_only_the_branch_that_nothing_reads() -> None:
    bench = Bench(text("Note", 0) + IDS, "note = 'body.D.Note'\nid = 'body.D.Person'")
    varied = await bench.ask("vary", "<D><Note>n</Note><Person>P1</Person></D>")
    kinds = {one["change"]: [it["kind"] for it in one["faults"][0]["remedies"]] for one in varied["variants"]}
    assert kinds == {"D.Person gives way to Company": ["branch"]}
