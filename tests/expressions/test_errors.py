"""Errors of evaluation have a code, a place in the text, and a hint."""

import pytest
from support.expression_scope import ENVIRONMENT, SCOPE, error

from esb.errors import ExpressionError


@pytest.mark.parametrize(
    ("text", "code", "offset", "output"),
    [
        ("body.Order.count + body.Order.Totl", "M251", 30, 'body.Order.Totl is missing. Hint: did you mean "Total"?'),
        ("body.Order.Country > 3", "M259", 0, '"DE" is not a number'),
        ("body.Order.Country + 1", "M259", 0, '"DE" is not a number'),
        (
            "body.Order.Lines.Line.Sku == 'A'",
            "M254",
            22,
            "body.Order.Lines.Line is a list: it has no field Sku. Hint: write body.Order.Lines.Line[*].exists(x, x.Sku == 'A')"
            " for all items, or body.Order.Lines.Line[0].Sku for the first",
        ),
        ("body.Order.count.size", "M254", 17, "body.Order.count is an integer: it has no field size"),
        ("raw.Order", "M254", 4, "raw is bytes: it has no field Order. Add a read step, which makes a tree of it"),
        ("int(body.Order.Country)", "M259", 0, '"DE" is not an integer'),
        ("int(body.Order.Total)", "M259", 0, '"12000.50" is not an integer. Write decimal(body.Order.Total) to read it'),
        ("int(body.Order.Empty)", "M251", 4, "body.Order.Empty has no value"),
        ("body.Order.Country.startsWith(body.Order.Lines)", "M254", 30, "body.Order.Lines is a map: startsWith() does not take it"),
        ("body.Order.Lines.contains('5')", "M254", 0, "body.Order.Lines is a map: contains() does not take it"),
        ("string(body.Order.Lines)", "M254", 7, "body.Order.Lines is a map: string() does not take it"),
        ("body.Order.note + 1", "M251", 0, "body.Order.note has no value"),
        ("body.Order.count && true", "M253", 0, "body.Order.count is an integer, where true or false is wanted"),
        ("body.Order.Country ? 1 : 2", "M253", 0, "body.Order.Country is a string, where true or false is wanted"),
        ("!body.Order.count", "M253", 1, "body.Order.count is an integer, where true or false is wanted"),
        ("[1].filter(x, body.Order.count)", "M253", 14, "body.Order.count is an integer, where true or false is wanted"),
        (
            "'D' in body.Order.Country",
            "M254",
            7,
            "body.Order.Country is a string: in looks into lists and maps. Write body.Order.Country.contains('D')",
        ),
        ("body.Order.count.map(x, x)", "M254", 0, "body.Order.count is an integer: a loop goes over lists and maps"),
        ("body.Order.Lines.Line['x']", "M254", 22, "body.Order.Lines.Line is a list: it has no field x. Hint: write"
         " body.Order.Lines.Line[*]['x'] for all items, or body.Order.Lines.Line[0]['x'] for the first"),
        ("1 / (body.Order.count - 5)", "M257", 0, "division by zero"),
        ("body.?Order.?zip.value()", "M258", 0, "value() of an optional that has none. Use orValue() with a value for that case"),
        ("body.Order.Country.matches(body.Order.Country + '(')", "M259", 0, '"DE(" is no regular expression (RE2): missing )'),
        ("'%d'.format([body.Order.Country])", "M254", 0, "format(): %d takes an integer, not a string"),
        ("'%s %s'.format([1])", "M258", 0, "format() has more % than values in its list"),
        ("{body.Order.Country: 1, 'DE': 2}", "M258", 0, 'the key "DE" occurs twice'),
        ("'abc'.substring(2, body.Order.count)", "M258", 0, "substring(): there is no position 5, the string has 3 characters"),
    ],
)  # fmt: skip
def test_an_error_says_what_is_wrong_where_and_what_would_be_right(
    text: str, code: str, offset: int, output: str
) -> None:
    failed = error(text)
    assert (failed.code, failed.offset, str(failed)) == (code, offset, output)
    assert failed.text == text


STATEMENTS = {"S": [{"Id": "1", "N": [{"A": "1"}, {"A": "2"}]}, {"Id": "2", "N": [{"A": "3"}]}], "T": ["1", "2"]}


@pytest.mark.parametrize(
    ("frame", "path", "of_all", "of_first"),
    [
        ("{}", "body.S.Id", ["1", "2"], "1"),
        ("{}", "body.S.N.A", ["1", "2", "3"], "1"),
        ("{}", "body.S.N[0].A", ["1", "3"], "1"),
        ("{}.map(n, n.A)", "body.S.N", ["1", "2", "3"], ["1", "2"]),
        ("count({})", "body.S.N", 3, 2),
        ("'3' in {}", "body.S.N.A", True, None),
        ("default({}, '')", "body.S.Id", ["1", "2"], "1"),
        ("int({}) * 2", "body.S.N.A", [2, 4, 6], 2),
        ("int({})", "body.T", [1, 2], 1),
        ("{} == '2' ? 'y' : 'n'", "body.S.Id", "y", "n"),
        ("has({})", "body.S.Id", True, True),
        ("'<%s>'.format([{}])", "body.S.Id", ["<1>", "<2>"], "<1>"),
        ("body.S.map(x, int({}))", "x.N.A", [[1, 2], [3]], [1, 3]),
    ],
)
def test_the_advice_for_a_list_works_when_it_is_pasted(frame: str, path: str, of_all: object, of_first: object) -> None:
    failed, scope = error(frame.format(path), body=STATEMENTS), {**SCOPE, "body": STATEMENTS}
    every, first = str(failed).split(". Hint: write ")[1].removesuffix(" for the first").split(" for all items, or ")
    assert every in failed.for_all_items
    assert ENVIRONMENT.compile(failed.for_all_items).evaluate(scope) == of_all
    assert of_first is None or ENVIRONMENT.compile(frame.format(first)).evaluate(scope) == of_first


def test_the_advice_for_a_text_works_when_it_is_pasted() -> None:
    advice = str(error("'D' in body.Order.Country")).split(". Write ")[1]
    assert ENVIRONMENT.compile(advice).evaluate(SCOPE) is True


def test_a_long_path_keeps_the_name_that_is_missing() -> None:
    for name in ("A" * 90, "A" * 900):
        assert str(error(f"body.{name}.Street", body={name: {}})).endswith("A.Street is missing")


def test_an_error_inside_a_loop_has_the_place_of_the_part_that_failed() -> None:
    failed = error("body.Order.Lines.Line.map(l, l.Sku).exists(s, int(s) > 1)")
    assert (failed.code, failed.offset) == ("M259", 46)


def test_the_error_of_a_part_that_was_absorbed_is_explained_when_it_counts_after_all() -> None:
    failed = error("(int(body.Order.Country) > 1 || false) && body.Order.paid")
    assert (failed.code, failed.offset, str(failed)) == ("M259", 1, '"DE" is not an integer')


def test_an_error_of_the_first_item_that_failed_is_the_one_of_a_loop() -> None:
    failed = error("[{'a': 1}, {'b': 1}, {'c': 1}].exists(m, m.a == 2)")
    assert str(failed) == "m.a is missing"


def test_a_variable_that_is_not_available_at_this_stage_is_named() -> None:
    with pytest.raises(ExpressionError, match="there is no status here"):
        ENVIRONMENT.compile("status == 200").evaluate(SCOPE)


def test_a_foreign_error_keeps_its_code() -> None:
    from esb.errors import DecodeError
    from esb.expressions import Environment

    def refuse() -> None:
        raise DecodeError("no XML", code="M218", line=3)

    program = Environment({"refuse": refuse}).compile("refuse() == 1")
    with pytest.raises(ExpressionError, match="no XML") as caught:
        program.evaluate({})
    assert caught.value.code == "M218"


def test_values_are_cut_and_never_quoted_whole() -> None:
    failed = error("int(body)", body="x" * 1000)
    assert len(str(failed)) < 80


def test_a_value_of_a_field_named_like_a_secret_is_not_shown() -> None:
    assert str(error("int(body.token)", body={"token": "hunter2"})) == "*** is not an integer"
    assert str(error("decimal(body.cardNumber)", body={"cardNumber": "4111x"})) == "*** is not a number"


def test_what_is_shown_of_a_value_stays_on_one_line() -> None:
    assert str(error("int(body.x)", body={"x": "1\n2026 ERROR forged"})) == '"1\\n2026 ERROR forged" is not an integer'


@pytest.mark.parametrize("text", ["body.total * 2", "decimal(body.total)", "double(body.total)"])
def test_a_number_with_a_comma_names_the_function_that_reads_it(text: str) -> None:
    assert 'Write decimal(body.total, ",") for a decimal comma' in str(error(text, body={"total": "1.012,50"}))
