"""A field that can repeat is read as a list, whether it came once, twice or not at all."""

from typing import Any

import pytest
from support.shapes import environment, hl7, scope_of, value_of

from esb.errors import ExpressionError, MissingField
from tests.support.maps import compiled

ONE = hl7("PID|1||7^^^NORTH||DOE^JANE||||||||555-1234||||||000-00-0000", "OBX|1|TX|A||long text|||H", "ZPI|1|x")
ORDER = '<Order><Name>Ann</Name><Lines><Line n="1"><Sku>A</Sku><Qty>2</Qty></Line></Lines><Tags><Tag>red</Tag></Tags><Notes/></Order>'
CART = '{"lines": {"sku": "A", "qty": 2}, "prices": {"A": {"net": 1}, "B": {"net": 2}}, "none": null}'
BATCH = ONE * 2


def cases(text: str, *pairs: tuple[str, Any]) -> list[Any]:
    return [pytest.param(text, *pair, id=pair[0]) for pair in pairs]


@pytest.mark.parametrize(
    ("text", "expression", "expected"),
    [
        *cases(
            ONE,
            ("body.PID.3.map(i, i.1)", ["7"]),
            ('body.PID.3.exists(i, default(i.4, "") == "NORTH")', True),
            ('body.PID.3.exists(i, i == "1")', False),
            ("body.PID.3.filter(i, true)", [{"1": "7", "4": "NORTH"}]),
            ("body.PID.3.transformList(n, i, [n, i.1])", [[0, "7"]]),
            ("body.PID.3.sortBy(i, i.1).map(i, i.4)", ["NORTH"]),
            ("[size(body.PID.3), size(body.PID.13), size(body.ZPI), body.OBX[0].8.size()]", [1, 1, 1, 1]),
            ("[body.PID.3[0].1, body.PID.13[0], body.ZPI[0].2, body.PID[0].1]", ["7", "555-1234", "x", "1"]),
            ('[body.PID.3[?1].hasValue(), body.PID.?3[0].4.orValue("")]', [False, "NORTH"]),
            ("[0].map(n, body.PID.3[n].1)", ["7"]),
            ('["H" in body.OBX.8, "7" in body.PID.13]', [True, False]),
            ('body.OBX.map(o, o.8.join("~"))', ["H"]),
            ("body.OBX.map(o, o.3).map(f, f.map(x, x))", [["A"]]),
            ("cel.bind(ids, body.PID.3, ids.map(i, i.1))", ["7"]),
            ("default(body.PID.3, []).map(i, i.1) + body.PID.?3.orValue([]).map(i, i.4)", ["7", "NORTH"]),
            ('body.PID.13 + ["2"]', ["555-1234", "2"]),
            ("[body.PID.1.sum(), body.PID.13.distinct(), body.PID.13.max()]", [1, ["555-1234"], "555-1234"]),
            ("body.ZPI.map(z, z.2)", ["x"]),
            ("body.PID.3.reverse().map(i, i.1) + body.PID.13.reverse()", ["7", "555-1234"]),
            ("body.messages.map(m, m.PID.3.1) + [body.messages[0].ZPI.2, size(body.messages)]", ["7", "x", 1]),
        ),
        *cases(
            ORDER,
            ("body.Order.Lines.Line.map(l, l.Sku)", ["A"]),
            ('body.Order.Lines.Line.exists(l, l["@n"] == "1")', True),
            ("body.Order.Lines.Line.transformList(i, l, [i, l.Sku])", [[0, "A"]]),
            ("body.Order.Lines.Line.map(l, l)[0].Sku", "A"),
            ("body.Order.Lines.Line.transformList(i, l, i)", [0]),
            ("[size(body.Order.Lines.Line), size(body.Order.Tags.Tag)]", [1, 1]),
            ("body.Order.Lines.Line[0].Qty + body.Order.Tags.Tag[0]", "2red"),
            ('["red" in body.Order.Tags.Tag, body.Order.Tags.Tag.join("+")]', [True, "red"]),
        ),
        *cases(CART, ("body.lines.map(l, l.sku)", ["A"]), ("body.lines[0].qty", 2), ("body.lines.transformList(i, l, l.qty)", [2])),
    ],
)  # fmt: skip
def test_a_value_that_came_once_is_a_list_of_one(text: str, expression: str, expected: Any) -> None:
    assert value_of(expression, text) == expected


@pytest.mark.parametrize(
    ("text", "expression", "expected"),
    [
        *cases(ONE, ("body.NK1.map(n, n.2) + body.PID.11.map(a, a.3)", []), ("size(body.AL1) + size(body.PID.11)", 0),
               ('!body.ZZZ.exists(z, true) && !("x" in body.PID.14)', True), ('size(default(body.PID.11, ""))', 0)),
        *cases(ORDER, ("body.Order.Notes.Note.map(n, n.Text)", []), ("size(body.Order.Notes.Note)", 0)),
        *cases(CART, ("body.none.map(n, n.x)", [])),
    ],
)  # fmt: skip
def test_a_list_that_the_format_leaves_out_is_empty(text: str, expression: str, expected: Any) -> None:
    assert value_of(expression, text) == expected


@pytest.mark.parametrize(
    ("text", "expression"),
    [
        (ONE, "body.NK1.all(n, false)"), (ONE, "body.NK1[0]"), (ONE, "body.OXB.map(o, o.1)"),
        (ONE, "body.PV1.7.map(d, d.1)"), (ORDER, "body.Order.Lines.Item.map(l, l.Sku)"), (CART, "body.gone.map(l, l.sku)"),
    ],
)  # fmt: skip
def test_a_missing_field_that_may_not_be_an_empty_list_stays_missing(text: str, expression: str) -> None:
    with pytest.raises(MissingField):
        value_of(expression, text)


@pytest.mark.parametrize(
    ("text", "expression", "expected"),
    [
        *cases(
            ONE,
            ("(type(body.PID.3) == list ? body.PID.3 : [body.PID.3]).map(i, i.1)", ["7"]),
            ('body.transformMap(k, v, !k.startsWith("Z"), v).map(k, k)', ["MSH", "PID", "OBX"]),
            ('body.ZPI.transformMap(k, v, k != "at", v)', {"1": "1", "2": "x"}),
            ('[body.ZPI.filter(k, k != "at"), body.OBX[0].exists(k, k == "8"), "19" in body.PID]', [["1", "2"], True, True]),
            ('[body.PID.5.map(k, body.PID.5[k]), body.PID.5.transformList(k, v, v)]', [["DOE", "JANE"]] * 2),
            ('["2" in body.PID.5, "3" in body.PID.5]', [True, False]),
            ("[size(body.PID.19), size(body.PID.5.2), size(body.MSH.9), size(body.ZPI.2)]", [11, 4, 2, 1]),
            ("[size(body.OBX.5) > 5, size(body.OBX.5) > 0, size(body.PID.13) == 8]", [True] * 3),
            ("[size(body.OBX.5), size(body.OBX.5) > 3, body.OBX.5.reverse()]", [9, True, "txet gnol"]),
            ("body.PID.13.map(p, size(p))", [8]),
            ('default(body.NK1.map(n, n.2), "none")', "none"),
        ),
        *cases(
            ORDER,
            ("size(body.Order.Name)", 3),
            ("body.Order.map(k, k)", ["Name", "Lines", "Tags", "Notes"]),
            ('body.Order.Lines.Line.filter(k, !k.startsWith("@"))', ["Sku", "Qty"]),
            ('"Sku" in body.Order.Lines.Line', True),
        ),
        *cases("<a><b><c>1</c><d>2</d></b></a>", ("body.a.b.map(k, k)", ["c", "d"])),
        *cases(
            CART,
            ("body.prices.map(k, k)", ["A", "B"]),
            ("body.prices.map(k, body.prices[k].net)", [1, 2]),
            ("body.prices.transformList(k, v, v.net)", [1, 2]),
            ('[size(body.prices), "sku" in body.lines]', [2, True]),
        ),
    ],
)  # fmt: skip
def test_keys_and_lengths_keep_their_meaning(text: str, expression: str, expected: Any) -> None:
    assert value_of(expression, text) == expected


@pytest.mark.parametrize(
    ("text", "expression", "remedy"),
    [
        (ONE, "body.OBX.map(o, size(o.5) > 1)", "length(o.5) for its characters"),
        ("<a><b><c>1</c></b></a>", "body.a.b.map(x, [x])", "body.a.b[*]"),
        (hl7("OBX|1|||||||H~A"), 'body.OBX.8 == "H"', "body.OBX.8.1 for the first"),
        ('<a><b id="1"/></a>', "size(body.a.b) > 0", "count(body.a.b)"),
        (CART, "body.lines.sku.map(s, s)", "arrays"),
    ],
)
def test_a_value_with_two_meanings_is_refused_with_the_remedy(text: str, expression: str, remedy: str) -> None:
    with pytest.raises(ExpressionError) as raised:
        value_of(expression, text)
    assert remedy in str(raised.value)
    assert not isinstance(raised.value, MissingField)


@pytest.mark.parametrize(
    "expression",
    [
        "body.PID.5.1", 'default(body.PID.5.1, "none")', "has(body.PID)", "has(body.PID.19)", "body.?PID.hasValue()",
        "optional(body.PID.19)", '"NK1" in body', 'body[?"P" + "ID"]', 'body["P" + "ID"]', "size(body.NK1)",
        "body.OBX.exists(o, true)", 'body.transformMap(k, v, !k.startsWith("Z"), v)', "cel.bind(b, body, has(b.PID))",
    ],
)  # fmt: skip
def test_a_field_of_one_message_is_refused_of_several(expression: str) -> None:
    with pytest.raises(ExpressionError, match=r'split = "body\.messages"') as raised:
        value_of(expression, BATCH)
    assert raised.value.code == "M751"


def test_a_case_is_not_false_for_several_messages() -> None:
    for texts in (['body.MSH.9.1 == "ADT"'], [f'body.MSH.9.1 == "{name}"' for name in ("ADT", "ORU", "SIU")]):
        with pytest.raises(ExpressionError, match="split"):
            environment().compile_cases(texts).choose(scope_of(BATCH))


def test_an_expression_that_names_the_messages_is_meant_for_both_bodies() -> None:
    for expression in (
        "default(body.MSH.10, body.messages[1].MSH.10)",
        "has(body.MSH) ? body.MSH.10 : body.messages[0].MSH.10",
    ):
        assert value_of(expression, ONE) == value_of(expression, BATCH) == "1"
    assert value_of("has(body.BHS) || has(body.erp)", BATCH) is False


def mapped(text: str, each: str, **fields: Any) -> Any:
    """The list that `each` makes, which must be the same at once and field by field."""
    specs = {"outer": {"x": {"each": each, "map": "inner"}}, "inner": fields, "deep": {"v": "item.1"}}

    mapping = compiled(environment(), **specs)
    made = mapping.apply(scope_of(text))
    assert made == mapping.apply_by_field(scope_of(text))
    return made["x"]


def test_each_walks_a_single_value() -> None:
    assert mapped(ONE, "body.PID.3", id="item.1") == [{"id": "7"}]
    assert mapped(ONE, "body.messages", id="item.PID.3.1") == [{"id": "7"}]
    assert mapped(ONE, "body.PID.13", n="size(item)") == [{"n": 8}]
    inner = {"each": "item.8", "map": "deep"}
    assert mapped(ONE, "body.OBX", n="size(item.8)", flags=inner) == [{"n": 1, "flags": [{"v": "H"}]}]
    assert mapped(ONE, "body.OBX.map(o, o.8)", all="item.map(x, x)") == [{"all": ["H"]}]
    assert (
        mapped(ORDER, "body.Order.Lines.Line", sku="item.Sku")
        == mapped(CART, "body.lines", sku="item.sku")
        == [{"sku": "A"}]
    )


def test_each_refuses_items_of_another_name_and_a_map_of_objects() -> None:
    with pytest.raises(MissingField, match='did you mean "Item"'):
        mapped("<O><Lines><Item><Sku>A</Sku></Item></Lines></O>", "body.O.Lines.Line", sku="item.Sku")
    with pytest.raises(ExpressionError, match="each needs a list"):
        mapped(CART, "body.prices", net="item.net")
    assert mapped("<O><Buyer><Id>1</Id></Buyer></O>", "body.O.Line", sku="item.Sku") == []


def test_a_segment_within_another_is_not_taken_for_an_empty_list() -> None:
    scope = scope_of(ONE)
    scope["body"] = {"MSH": {}, "PID": [{"1": "1", "OBR": [{"OBX": [{"5": "4"}]}]}]}
    with pytest.raises(ExpressionError, match="is a member of OBR"):
        environment().compile("body.OBX.map(o, o.5)").evaluate(scope)
