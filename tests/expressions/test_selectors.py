"""Selectors in expressions: `[*]` gives a list, and `[field=value]` one match, or all where a list is wanted."""

from decimal import Decimal
from typing import Any

import pytest

from esb.errors import ExpressionError, MissingField
from esb.expressions import Environment, ExpressionProblems
from esb.message.trees.item_scope import BodyScope

BODY = {
    "Party": [
        {"@role": "BY", "Name": "Ada", "Tel": ["1", "2"]},
        {"@role": "DP", "Name": "Bob", "type": "a b", "status": "open"},
        {"@role": "DP", "Name": "Cy"},
    ],
    "Seller": {"@role": "SE", "Name": "Dee"},
    "Order": [
        {"id": "100.0", "Product": [{"sku": "A", "qty": 1}, {"sku": "B", "qty": 2}]},
        {"id": "007", "Product": {"sku": "C", "qty": 4}},
        {"id": 8},
    ],
    "wanted": "B",
}


class Scope(BodyScope):
    format = ""
    decimal_mark = ""


def value(text: str, body: Any = BODY, **facts: str) -> Any:
    scope = Scope(body=body, part=None)
    vars(scope).update(facts)
    return Environment().compile(text).evaluate(scope)


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("body.Party[@role=BY].Name", "Ada"),
        ("body.Party[ @role != DP ].Name", "Ada"),
        ('body.Party[type="a b"].Name', "Bob"),
        ("body.Party[type='a b'].Name", "Bob"),
        ("body.Seller[@role=SE].Name", "Dee"),
        ("body.Seller[*].Name", ["Dee"]),
        ("body.Party[@role=DP][1].Name", "Cy"),
        ("body.Party[@role=DP][*].Name", ["Bob", "Cy"]),
        ("body.Party[status!=open][*].Name", ["Ada", "Cy"]),
        ('body.Party[type!="a b"][*].Name', ["Ada", "Cy"]),
        ("body.Order[*].Product[*].sku", ["A", "B", "C"]),
        ("body.Order[*].Product[0].sku", ["A", "C"]),
        ("(body.Order[*].Product[*].sku)[2]", "C"),
        ("body.Order[*].Product[*].qty.sum()", 7),
        ("body.Order[*].Product[sku=C].qty", [4]),
        ("body.Order[id=100].Product[sku=B].qty", 2),
        ("body.Order[id=8.0].id", 8),
        ("body.Order[id=100].Product[sku=body.wanted].qty", 2),
        ('body.Order[id=100].Product[sku=body["wanted"]].qty', 2),
        ('["A", "B"].map(s, body.Order[id=100].Product[sku=(s)].qty)', [1, 2]),
        ("body.Order[id=100].Product[sku!=(body.wanted)].qty", 1),
        ('body.Party[@role=DP].Name.join("+")', "Bob+Cy"),
        ("body.Party[@role=DP].map(p, p.Name)", ["Bob", "Cy"]),
        ("body.Party[@role=BY].Tel.map(t, t)", ["1", "2"]),
        ('"Cy" in body.Party[@role=DP].Name', True),
        ("[size(body.Party[@role=DP]), size(body.Party[@role=XX]), size(body.Party[@role=BY].Name)]", [2, 0, 3]),
        ("[has(body.Party[@role=DP]), has(body.Party[@role=XX]), has(body.Gone[a=b].c)]", [True, False, False]),
        ("[has(body.Party[@role=DP].type), has(body.Party[*].Fax), has(body.Party[*].Tel)]", [True, False, True]),
        ('[default(body.Party[@role=XX].Name, "-"), default(body.Order[id=7].id, "-")]', ["-", "-"]),
        ("[optional(body.Party[@role=XX].Name), optional(body.Party[@role=BY].Name)]", ["Ada"]),
        ('body.?Gone[a=b].c.orValue("-")', "-"),
    ],
)
def test_a_selector_gives(text: str, result: Any) -> None:
    assert value(text) == result


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ('{true: "y", false: "n"}[body.wanted != "B"]', "n"),
        ('{true: "y", false: "n"}[1!=2]', "y"),
        ('cel.bind(m, {true: "y", false: "n"}, [1, 2].map(a, m[a!=1]))', ["n", "y"]),
        ("[1, 2].map(a, body.Party[a != 1 ? 1 : 0].Name)", ["Ada", "Bob"]),
        ("[1, 2].map(a, body.Party[a == 1 ? 1 : 0].Name)", ["Bob", "Ada"]),
        ("[1].map(a, true in [a!=2])", [True]),
        ("body.Party[1*2].Name", "Cy"),
    ],
)
def test_valid_cel_keeps_its_meaning(text: str, result: Any) -> None:
    assert value(text) == result


@pytest.mark.parametrize("text", ["body.Party[@role=XX].Name", "body.Party[*].Nmae", "body.Order[*].product[*]"])
def test_no_match_is_a_missing_field(text: str) -> None:
    with pytest.raises(MissingField, match="is missing"):
        value(text)


@pytest.mark.parametrize("text", ["{}", "default({}, 1)", "optional({})", '{} == "Bob"', "{}.upper()"])
def test_several_matches_are_never_the_first(text: str) -> None:
    with pytest.raises(ExpressionError, match=r"body.Party\[@role=DP\] has 2 matches") as raised:
        value(text.format("body.Party[@role=DP].Name"))
    assert raised.value.code == "M440"


def test_numbered_fields_are_compared_by_their_first_part() -> None:
    body = {"PID": {"3": [{"1": "a", "4": "SOUTH"}, {"1": "b", "4": {"1": "NORTH", "2": "x"}}]}}
    assert value("[body.PID.3[4=NORTH].1, body.PID.3[4!=NORTH].1]", body, format="hl7") == ["b", "a"]
    assert value("body.PID.3[*].4.1", body, format="hl7") == ["SOUTH", "NORTH"]


def test_xml_elements_give_one_list_however_they_repeat() -> None:
    body = {"R": {"O": [{"P": "a"}, {"P": ["b", "c"]}, ""]}}
    assert value("[body.R.O[*].P, body.R.None[*].P]", body, format="xml") == [["a", "b", "c"], []]


def test_a_value_is_read_with_the_decimal_mark_of_its_file() -> None:
    body = {"rows": [{"rate": "7,50", "n": Decimal(1)}, {"rate": "19", "n": Decimal(2)}]}
    assert value("body.rows[rate=7.5].n", body, decimal_mark=",") == 1


def test_a_value_that_is_also_a_variable_is_refused_with_both_spellings() -> None:
    with pytest.raises(ExpressionProblems, match=r'write "s" for the string, or \(s\)'):
        value('["A"].map(s, body.Order[id=s])')


def test_a_placeholder_takes_selectors() -> None:
    assert Environment().compile_template("to {body.Party[@role=BY].Name}!").fill({"body": BODY}) == "to Ada!"


def test_an_expression_reads_the_compared_field_too() -> None:
    assert Environment().compile("body.Party[@role=BY].Name").fields == {"body.Party.Name", 'body.Party["@role"]'}


@pytest.mark.parametrize("test", ["has(body.Party[@role=BY].Fax)", "has(body.Order[*].Fax)", "has(body.Seller.Fax)"])
def test_a_choice_by_has_is_a_value_of_the_message_with_any_path(test):
    assert value(f'{{"a": optional({test} ? "x" : null)}}') == {}
    assert str(value(f"({test} ? 7 : 19) / 100")) == "0.19"
