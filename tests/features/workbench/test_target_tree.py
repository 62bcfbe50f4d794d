"""The tree of the target's contract, the likeliest sources of a field, and results while the text has errors."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.workbench import CONFIG, NOTE_PARTS, NOTE_ROUTE, sample, write_note_contract

from esb.config.contracts.xsd_files import XsdFiles
from esb.features.workbench.excerpt import choose_sections, cut_excerpt
from esb.features.workbench.trial.__main__ import JobRunner

RUNNER = JobRunner()
KEYS = choose_sections({"": CONFIG}, "invoices")[""]
TEXT = cut_excerpt(CONFIG, KEYS)
ACCEPTING = TEXT.replace('file = "out"', 'file = "out"\naccepts = "books@1"')


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_note_contract(tmp_path)


async def run(text: str, **work: Any) -> Any:
    work = {"route": "invoices", "file": "routes.toml", "sections": KEYS, "text": text, "samples": [sample()], **work}
    request = {"action": "try", "main_file": str(Path("routes.toml").absolute()), "texts": {"routes.toml": CONFIG}}
    answer = await RUNNER.run(json.dumps({**request, "is_guarded": True, "work": work}).encode())
    return msgspec.json.decode(msgspec.json.encode(answer["result"]))


def write_contract(**schema: Any) -> None:
    Path("contracts/books@1.json").write_text(json.dumps(schema))


def by_key(fields: list[dict[str, Any]]) -> dict[str, dict[str, Any]]:
    return {field["key"]: field for field in fields}


async def test_the_sample_and_the_result_are_shown_while_required_fields_are_missing() -> None:
    line = {"type": "object", "required": ["article", "unit"], "properties": {"unit": {"enum": ["m", "l"]}}}
    fields = {"number": {}, "day": {}, "buyer": {}, "lines": {"type": "array", "items": line}}
    write_contract(type="object", required=["number", "day", "buyer"], properties=fields)
    tried = await run(ACCEPTING, focus={"opened": [["lines"]]})
    assert [(item["code"], item["count"]) for item in tried["faults"]] == [("E375", 3)]
    assert tried["inputs"][0]["root"]["children"][0]["key"] == "Invoice"
    assert json.loads(tried["outputs"][0]["text"])["number"] == "R-2041"
    assert tried["target"]["missing"] == [["day"], ["buyer"], ["lines", "unit"]]
    top = by_key(tried["target"]["fields"])
    assert (top["number"]["value"], top["lines"]["count"]) == ('"R-2041"', 2)
    assert by_key(top["lines"]["children"])["unit"]["codes"] == ["m", "l"]


async def test_a_type_within_itself_is_described_only_as_far_as_it_is_opened() -> None:
    write_contract(type="object", required=["next"], properties={"number": {}, "lines": {}, "next": {"$ref": "#"}})
    target = (await run(ACCEPTING, focus={"opened": [["next"]]}))["target"]
    assert by_key(by_key(target["fields"])["next"]["children"])["next"]["children"] == []
    assert len(target["missing"]) < 3


async def test_fields_of_xml_have_their_prefixes_and_attributes_also_without_a_sample() -> None:
    target = (await run(NOTE_ROUTE, samples=[], focus={"opened": [["Note", "c:Line"]]}))["target"]
    note = by_key(target["fields"][0]["children"])
    assert list(note) == ["c:Number", "c:Remark", "c:Kind", "c:Buyer", "c:Line"]
    assert (note["c:Number"]["need"], note["c:Remark"]["need"], note["c:Buyer"]["children"]) == ("required", "", [])
    assert not by_key(note["c:Line"]["children"])["c:Quantity"]["is_group"]
    missing = (await run(NOTE_ROUTE))["target"]["missing"]
    assert ["Note", "c:Line"] in missing and ["Note", "c:Line", "c:Quantity", "@unit"] in missing


async def test_the_root_that_a_step_writes_is_no_field_of_the_map() -> None:
    text = NOTE_ROUTE.replace('write = "xml"', 'write = "xml", root = "Note"').replace("[map.note.Note]", "[map.note]")
    tried = await run(text.replace("[map.note]\n", "", 1).replace("\"let invoice\" = 'body.Invoice'", ""))
    assert tried["target"]["fields"][0]["key"] == "c:Number"


@pytest.mark.parametrize("above", ["", "rows."])
async def test_the_columns_of_a_field_list_are_the_fields_of_rows(above: str) -> None:
    Path("contracts/books@1.toml").write_text(f'[field]\n"{above}article" = {{}}\n"{above}day" = {{ required = true }}')
    each = 'map = "line", each = \'body.Invoice.Position\' }, { write = "csv"'
    target = (await run(ACCEPTING.replace('map = "invoice" }, { write = "json"', each)))["target"]
    assert (target["has_rows"], target["missing"]) == (True, [["rows", "day"]])
    assert by_key(target["fields"][0]["children"])["article"]["value"] == '"OAK-20"'


@pytest.mark.parametrize(
    ("choice", "first"),
    [
        ({"path": ["buyer", "town"]}, "body.Invoice.Partner[@role=buyer].City"),
        ({"path": ["x"], "value": "17.03.2027"}, "body.Invoice.Issued"),
        ({"path": ["lines", "sku"], "item": ["body", ".Invoice", ".Position"]}, "body.Invoice.Position.Article"),
        ({"path": ["rows"], "is_loop": True, "fields": ["sku", "price"]}, "body.Invoice.Position"),
    ],
)
async def test_five_sources_are_offered_by_name_value_and_item(choice: dict[str, Any], first: str) -> None:
    likely = (await run(TEXT, focus={"choice": choice}))["likely"]
    assert "".join(likely[0]) == first
    assert len(likely) == 5 or choice.get("is_loop")


@pytest.mark.parametrize(
    ("old", "new", "has_result"),
    [
        ('file = "out"', 'file = "out"\naccepts = "absent@1"', True),
        ('file = "out"', 'file = "out"\nretyr = 1', True),
        ("from = {", "form = {", True),
        ('to = ["books"]', 'to = ["boks"]', True),
        ('{ map = "invoice" }', '{ map = "invoce" }', False),
        ('write = "json"', 'write = "jsn"', False),
    ],
)
async def test_the_sample_is_shown_with_an_error_outside_the_maps(old: str, new: str, has_result: bool) -> None:
    tried = await run(TEXT.replace(old, new))
    assert any(item["severity"] == "error" for item in tried["faults"])
    assert tried["inputs"][0]["root"]["children"][0]["key"] == "Invoice"
    assert bool(tried["outputs"]) == has_result


async def test_a_hint_names_the_line_of_the_editor() -> None:
    text = f"{TEXT}\n[map.line]\nx = '1'\n"
    [fault] = (await run(text))["faults"]
    assert fault["line"] == text.count("\n") - 1
    assert f"the first one is at {text.splitlines().index('[map.line]') + 1}:" in fault["cases"][0]["problem"]


async def test_fields_and_components_of_hl7_have_their_names() -> None:
    message = "MSH|^~\\&|A|B|C|D|20270317||ADT^A04|1|P|2.5\rPID|1||7||Weber^Ada||19850101\rZXY|1\r"
    focus = {"choice": {"path": ["birthDate"]}}
    tried = await run(TEXT.replace('read = "xml"', 'read = "hl7"'), samples=[sample(message)], focus=focus)
    segments = by_key(tried["inputs"][0]["root"]["children"])
    name = by_key(segments["PID"]["children"])["5"]
    assert (name["name"], [part["name"] for part in name["children"]]) == (
        "patient_name",
        ["family_name", "given_name"],
    )
    assert "name" not in segments["ZXY"]["children"][0]
    assert "".join(tried["likely"][0]) == "body.PID.7"


async def test_a_schema_is_compiled_again_only_after_a_change(monkeypatch: pytest.MonkeyPatch) -> None:
    compiled, compile = [], XsdFiles.compile
    monkeypatch.setattr(XsdFiles, "compile", lambda files: compiled.append(files) or compile(files))
    for name, count in (("Number", 1), ("Number", 1), ("Serial", 2)):
        Path("contracts/note/parts.xsd").write_text(NOTE_PARTS.replace("Number", name))
        assert ["Note", f"c:{name}"] in (await run(NOTE_ROUTE))["target"]["missing"]
        assert len(compiled) == count


async def test_an_unmet_xml_schema_is_named_in_a_field_of_its_fault() -> None:
    text = NOTE_ROUTE.replace("# GAP Note.Number: required", """"c:Number" = '1'\n"c:Kind" = 'optional(body.No)'""")
    text = text.replace("# GAP Note.Kind: required", """"c:Buyer"."c:Name" = '1'\n"c:Line" = '[]'""")
    assert [item.get("xml_contract") for item in (await run(text))["faults"] if item["code"] == "M230"] == ["note@1"]


@pytest.mark.parametrize(
    "each", ["'body.Invoice.Position.Price'", "'body.Invoice.Position', by = 'item.Nothing'", "'body.('"]
)
async def test_an_error_of_the_list_of_a_step_stands_at_that_step(each: str) -> None:
    text = TEXT.replace('{ map = "invoice" }', f'\n{{ map = "line", each = {each} }}')
    errors = [item for item in (await run(text))["faults"] if item["severity"] == "error"]
    assert [each in text.split("\n")[item["line"] - 1] for item in errors] == [True]
