"""Warnings of paths that reach nothing, and of texts whose separators would be escaped."""

from pathlib import Path

import pytest
from support.small_configs import BEGIN, WHOLE, find_problems, registry

CONTRACTS = {
    "order@1.toml": "others = false\n[field]\nid = {}\nlines.price = {}\n",
    "adt@1.toml": 'others = false\n[field]\nMSH = {}\n"PID.patient_name.family_name" = {}\n',
    "typo@1.toml": '[field]\n"PID.patient_nam" = { class = "pii" }\n',
}


def warnings(folder: Path, steps: str, format: str = "hl7", more: str = "") -> list[str]:
    (folder / "contracts").mkdir()
    for name, text in CONTRACTS.items():
        (folder / "contracts" / name).write_text(text)
    do = f'[{{ read = "{format}" }}, {steps}, {{ write = "{format}" }}]'
    (folder / "routes.toml").write_text(
        f'{BEGIN}{more}\n[route.a]\nfrom = {{ memory = "in" }}\ndo = {do}\nto = "erp"\n'
    )
    return [
        f"{item.code} {item.message}; {item.hint}"
        for item in find_problems(folder / "routes.toml", registry())
        if item.code not in WHOLE
    ]


def set_to(path: str, expression: str) -> str:
    return f"""{{ set = {{ "body.{path}" = '{expression}' }} }}"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "hint"),
    [
        (set_to("PID.9", 'hl7(body, "PID-5")'), "as in body.PID.5"),
        (set_to("PID.patient_alias", 'true ? "A^B" : ""'), "hl7Field"),
        (set_to("PID.3[0]", 'body.PID.3.1 + "^^^N"'), "hl7Field"),
        (set_to("ZPI", '{"2": "A~B"}'), "ZPI.2.1"),
        (set_to("OBX[*].5", '"1^Yes^LN"'), "OBX.5.1"),
        ("""{ keep = 'body.MSH.9 == "ADT^A01"', reason = "x" }""", 'hl7(body, "MSH-9")'),
    ],
)
def test_components_in_one_text_are_a_warning(tmp_path: Path, steps: str, hint: str) -> None:
    (only,) = warnings(tmp_path, steps)
    assert only.startswith("W751")
    assert hint in only


def test_components_in_one_text_of_a_map_are_a_warning(tmp_path: Path) -> None:
    maps = """[map.m]
MSH.2 = { text = '^~\\&' }
PID.5 = { text = "A^B" }
OBX = { each = 'body.OBX', map = "o" }
[map.o]
3 = 'hl7(body, "OBR-4")'
"""
    assert [text.split(": ")[1].split()[0] for text in warnings(tmp_path, '{ map = "m" }', more=maps)] == [
        "PID.5",
        "OBX.3",
    ]


def test_a_text_that_is_meant_as_one_is_no_warning(tmp_path: Path) -> None:
    steps = [
        set_to("OBX.6.1", '"10^9/L"'), set_to("NTE.3", '"2^3"'), set_to("PID.9", 'hl7(body, "PID-5.1")'),
        set_to("PID.9", 'hl7Field("A^B")'), set_to("PID.9", 'hl7(body, "PID-5").replace("^", " ")'),
        set_to("MSH.9", '"ADT^A08"'), set_to("PID.18", 'hl7(body, "PID-19")'), """{ keep = 'hl7(body, "MSH-9") == "A^B"', reason = "x" }""",
        '{ check = "adt@1" }', """{ keep = 'body.PID.5.1 != ""', reason = "x" }""", '{ remove = ["body.Z*", "body.PID.5"] }',
    ]  # fmt: skip
    assert warnings(tmp_path, ", ".join(steps)) == []


@pytest.mark.parametrize(
    ("steps", "format", "hint"),
    [
        ('{ remove = ["body.PID.patient_nam"] }', "hl7", '"patient_name"'),
        ('{ remove = ["body.PID.3[assigning_author!=N]"] }', "hl7", '"assigning_authority"'),
        ('{ check = "typo@1" }', "hl7", '"patient_name"'),
        ('{ check = "order@1" }, { remove = ["body.id", "body.lines[*].prize"] }', "json", '"price"'),
    ],
)
def test_a_path_that_can_reach_nothing_is_a_warning(tmp_path: Path, steps: str, format: str, hint: str) -> None:
    (only,) = warnings(tmp_path, steps, format)
    assert only.startswith("W750")
    assert hint in only


@pytest.mark.parametrize(
    ("condition", "right"),
    [
        ('body.PID.administrative_sex == "F"', "body.PID.8"),
        ('default(body.PID.5.given_name, "") == ""', "body.PID.5.2"),
        ('body.OBX.exists(o, o.value_type == "NM")', "body.OBX.2"),
        ('body.PID.8.1 == "F" && body.PID.at > 1 && hl7(body, "PID.patient_name") != ""', ""),
    ],
)
def test_the_name_of_a_numbered_field_in_an_expression_gets_a_warning(
    tmp_path: Path, condition: str, right: str
) -> None:
    found = warnings(tmp_path, f"{{ keep = '{condition}', reason = \"other\" }}")
    assert [text[:4] for text in found] == ["W750"] * bool(right)
    assert all(text.endswith(f"write the numbers, as in {right}") for text in found)
