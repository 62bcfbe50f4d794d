"""Each meaning has a form that depends on no name, no literal and no spelling."""

import json
import re
from decimal import Decimal
from typing import Any

import pytest
from support.days import environment_in, findings, result, scope_of
from support.paths import ROOT
from support.shapes import hl7, message_of

from esb.errors import ExpressionError
from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.message.guesses import noting_guesses
from esb.message.message import MessageScope


def value_of(expression: str, document: str) -> Any:
    return environment_in().compile(expression).evaluate(MessageScope(message_of(document), {}, scope_of(0).zone))


@pytest.mark.parametrize(
    ("document", "path", "count"),
    [
        ("<O><S>SN100234</S></O>", "body.O.S", 1),
        ("<O><S>A</S><S>B</S></O>", "body.O.S", 2),
        ('<O><S a="1" b="2"/></O>', "body.O.S", 1),
        ("<O><S><A>1</A><B>2</B></S></O>", "body.O.S", 1),
        ("<O><S/></O>", "body.O.S", 0),
        ("<O><Name>Ann</Name></O>", "body.O.S", 0),
        ('<O><S r="A">1</S><S r="B">2</S></O>', "body.O.S[@r=A]", 1),
        ("<O><Packages><Package>00340123450000000017</Package></Packages></O>", "body.O.Packages.Package", 1),
        ('{"lines": {"sku": "A", "qty": 2}}', "body.lines", 1),
        ('{"lines": [[1, 2], [3]]}', "body.lines", 2),
        ('{"lines": "text"}', "body.lines", 1),
        ('{"lines": null}', "body.lines", 0),
        ('{"id": 1}', "body.lines", 0),
        ("[1, 2, 3]", "body", 3),
        (hl7("NTE|1||a long text"), "body.NTE.3", 1),
        (hl7("NTE|1||a~b"), "body.NTE.3", 2),
        (hl7("PID|1||7^^^NORTH"), "body.PID.3", 1),
    ],
)
def test_count_gives_the_items_whatever_it_is_compared_with(document: str, path: str, count: int) -> None:
    assert value_of(f"[count({path}), count({path}) > 10, {path}.count() == {count}]", document) == [count, False, True]


def test_length_gives_the_characters_and_refuses_several_texts() -> None:
    one = '<O><Tags><Tag n="1">urgent</Tag></Tags></O>'
    assert value_of("[length(body.O.Tags.Tag), length(body.O.Tags.Tag) > 4, length(body.O.No)]", one) == [6, True, 0]
    with pytest.raises(ExpressionError, match="is a list"):
        value_of("length(body.O.Tag)", "<O><Tag>a</Tag><Tag>b</Tag></O>")


@pytest.mark.parametrize("text", ['count("abc")', "count(body.groupBy(x, x.n))", "length([1])"])
def test_count_and_length_refuse_the_other_meaning_before_they_run(text: str) -> None:
    assert [finding.code for finding in findings(text)] == ["E224"]


@pytest.mark.parametrize("parent", ["Tags", "Kopf"])
def test_the_forms_for_lists_texts_and_names_ignore_the_name_of_the_parent(parent: str) -> None:
    document, tag = f"<O><{parent}><Tag>darkred</Tag><L><A>1</A></L></{parent}></O>", f"body.O.{parent}.Tag"
    forms = f'[{tag}[*].indexOf("red"), string({tag}).indexOf("red"), {tag}[*].reverse(), string({tag}).reverse()]'
    assert value_of(forms, document) == [-1, 4, ["darkred"], "derkrad"]
    assert value_of(f"body.O.{parent}.L[*].transformList(k, v, k) + body.O.{parent}.L.keys()", document) == [0, "A"]


def test_zip_refuses_the_fields_of_one_list_when_an_item_lacks_one() -> None:
    text = "zip(body.lines[*].sku, body.lines[*].price)"
    lines: list[Any] = [{"sku": "A", "price": 1}, {"sku": "B"}, {"sku": "C", "price": 3}]
    with pytest.raises(ExpressionError, match="different items"):
        result(text, {"lines": lines})
    assert result(text, {"lines": lines[::2]}) == [["A", 1], ["C", 3]]
    assert result("zip(body.lines[*].sku, body.others[*].n)", {"lines": lines, "others": [{"n": 7}]}) == [["A", 7]]


def calls_with_a_text() -> list[str]:
    """A call of each shipped function with the field at each place that takes a text."""
    others = {"int": "1", "string": '"DE"', "list": '["1"]', "dyn": '"1"', "map": "{}"}
    calls = []
    for name, function in SHIPPED_FUNCTIONS.items():
        kinds = [kind.split("|") for kind in function.argument_types]
        for place in (place for place, kind in enumerate(kinds) if "string" in kind):
            given = ["body.no" if at == place else others[kind[0]] for at, kind in enumerate(kinds)]
            if name not in ("string", "formatNumber") and function.result_type not in ("decimal", "dyn"):
                calls.append(f"{name}({', '.join(given)})")
    return calls


def outcome(text: str, number: Any) -> Any:
    try:
        return result(text, {"no": number, "lines": [{"no": number}]})
    except ExpressionError as error:
        return error.code


def test_each_function_of_texts_keeps_a_point_zero_and_explains_it_or_refuses_it() -> None:
    joined = ['"PO-" + body.no', '[body.no, "x"].join("-")', '"%s".format([body.no])', "body.lines[*].no.join()"]
    joined += [
        "reverse(body.no)",
        "body.lines.map(l, l.no).join()",
        'padLeft(default(body.no, 0), 8, "0")',
        'hmac(body.no, "key")',
    ]
    texts = calls_with_a_text() + joined
    assert len(texts) > 60
    for text in texts:
        with noting_guesses((guesses := []).append):
            found = outcome(text, Decimal("4711.0"))
        if text.startswith("uuid(") or '8, "0")' in text:
            assert found == "M258", text
        elif found != outcome(text, 4711):
            assert found == outcome(text, "4711.0"), text
            assert any(
                not guess.is_notice and "int(" in guess.remedy and "fraction" in guess.remedy for guess in guesses
            ), text


@pytest.mark.parametrize(("no", "number"), [("string(int(body.no))", "4711"), ("string(body.no)", "4711.0")])
def test_int_and_string_say_what_a_point_zero_means(no: str, number: str) -> None:
    text = f'["PO-" + {no}, padLeft({no}, 8, "0"), uuid({no}) == uuid("{number}")]'
    with noting_guesses((guesses := []).append):
        assert outcome(text, Decimal("4711.0")) == [f"PO-{number}", number.zfill(8), True]
    assert guesses == []


@pytest.mark.parametrize(
    ("text", "number", "expected"),
    [
        ('"EUR " + body', "10.50", "EUR 10.50"),
        ('padLeft(body, 7, "0")', "10.00", "0010.00"),
        ('"v" + string(body)', "1.0", "v1.0"),
        ('padLeft(round(body, 1), 5, "0")', "37.04", "037.0"),
        ("body", "4711.0", "4711.0"),
    ],
)
def test_chosen_decimal_places_stay(text: str, number: str, expected: str) -> None:
    assert str(result(text, Decimal(number))) == expected


def test_a_placeholder_keeps_the_point_zero() -> None:
    with noting_guesses((guesses := []).append):
        url = environment_in().compile_template("/o/{body}").fill(scope_of(Decimal("2.0")), "url")
    assert (url, [guess.is_notice for guess in guesses]) == ("/o/2.0", [False])


PATHS_PAGE = (ROOT / "docs" / "reference" / "paths.md").read_text()


@pytest.mark.parametrize(
    ("text", "shown"), re.findall(r"^\| the .+? \| `(.+?)` \| `(.+?)` \|$", PATHS_PAGE, re.MULTILINE)
)
def test_the_forms_of_the_manual_give_their_results(text: str, shown: str) -> None:
    assert value_of(text, "<Order><Tag>red</Tag></Order>") == json.loads(shown)
