"""Warnings of expressions whose meaning changes when a field repeats."""

import pytest
from support.small_configs import BEGIN, lint_messages


def warnings(format: str, value: str, options: str = "") -> list[str]:
    do = f"""[{{ read = "{format}"{options} }}, {{ set = {{ "header.x" = 'string({value})' }} }}]"""
    return lint_messages(f'{BEGIN}[route.a]\nfrom = {{ memory = "in" }}\ndo = {do}\nto = ["erp"]\n')


@pytest.mark.parametrize(
    ("format", "value", "hint"),
    [
        ("hl7", "size(body.OBX[0].5)", "length(body.OBX[0].5)"),
        ("hl7", "body.NTE.exists(n, n.3.size() > 80)", "count(n.3)"),
        ("xml", 'body.Order.Address.map(k, k).join(",")', "body.Order.Address.keys()"),
        ("hl7", "size(body.PID.13) > 7", "count(body.PID.13)"),
        ("xml", "size(body.Order.Serial)", "count(body.Order.Serial)"),
        ("xml", "size(body.Order.Packages.Package) > 10", "count(body.Order.Packages.Package)"),
        ("xml", "body.Order.Line.exists(l, size(l.Serial) == 1)", "count(l.Serial)"),
        ("xml", 'body.Order.Ref.indexOf("-")', "string(body.Order.Ref).indexOf("),
        ("xml", "size(body.Order.Line.transformList(zeile, l, [zeile, l]))", "body.Order.Line[*]"),
    ],
)
def test_a_meaning_that_depends_on_the_data_is_a_warning(format: str, value: str, hint: str) -> None:
    [line] = warnings(format, value)
    assert "W752" in line and hint in line


@pytest.mark.parametrize(
    ("format", "value"),
    [
        ("hl7", "size(body.OBX.5.1) + size(body.PID.3) + size(body.OBX.5.map(x, x))"),
        ("hl7", "size(body.OBX.5) > 0 && body.OBX.5.exists(x, size(x) > 9)"),
        ("xml", "size(body.Order.map(k, k) + body.Order.Line[*].transformList(n, l, l) + body.Order.Line.keys())"),
        ("xml", 'count(body.Order.Serial) + length(body.Order.Name) + size(body.Order["@id"])'),
        ("xml", "size(body.Order.Serial) > 0 && size(body.Order.Party[@role=BY]) == 1"),
        ("xml", 'size(body.Order.Tags.Tag) + body.Order.Tags.Tag.indexOf("red")'),
        ("xml", "size(body.Order.Tags.Tag.reverse()) + size(body.Order.Lines.Line.map(l, l))"),
        ("json", "size(body.names.transformList(k, v, [k, v]))"),
        ("json", "size(body.a.b.map(k, k)) + size(body.OBX.5)"),
    ],
)
def test_a_form_with_one_meaning_is_no_warning(format: str, value: str) -> None:
    assert warnings(format, value) == []


def test_arrays_settles_the_meaning() -> None:
    assert warnings("xml", "size(body.Order.Serial)", ', arrays = ["Order.Serial"]') == []


def test_a_meaning_from_a_name_is_found_in_inner_maps_and_through_named_values() -> None:
    maps = """
[map.order]
"let tags" = 'body.Order.Tag'
tags = 'size(tags)'
numbered = 'body.Order.Line.transformList(i, l, [i, l])'
lines = { each = 'body.Order.Line', map = "line" }
[map.line]
serials = 'size(item.Serial)'
lines = { each = 'item.Line', map = "line" }
[route.a]
from = { memory = "in" }
do = [{ read = "xml" }, { map = "order" }, { write = "json" }]
to = ["erp"]
"""
    found = lint_messages(BEGIN + maps)
    assert len(found) == 3 and all("W752" in line for line in found)
    assert "count(tags)" in found[0] and "the name i decides" in found[1] and "count(item.Serial)" in found[2]


def test_a_shape_settles_the_meaning_only_for_its_own_fields() -> None:
    do = """[{ read = "xml", shape = "o@1" }, { set = { "header.x" = 'string(size(body.O.A) + size(body.O.B))' } }]"""
    text = f'{BEGIN}[route.a]\nfrom = {{ memory = "in" }}\ndo = {do}\nto = ["erp"]\n'
    found = lint_messages(text, **{"contracts__o@1": '[field]\n"O.A" = { type = "text" }\n'})
    [line] = [line for line in found if "W752" in line]
    assert "count(body.O.B)" in line
