"""Operators see the value of a field, not its spelling."""

import json
import re
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from itertools import product
from zoneinfo import ZoneInfo

import pytest
from support.paths import ROOT

from esb.errors import ExpressionError, MissingField
from esb.expressions import Environment, ExpressionProblems, value_comparisons
from esb.expressions.operators import Meter
from esb.expressions.value_comparisons import equal_values, ordering
from esb.expressions.values import NONE
from esb.message.message import Headers
from esb.message.trees.item_scope import BodyScope
from esb.message.values.typed_values import DeclaredText
from esb.message.values.value_order import is_limit_of_letters

BERLIN = ZoneInfo("Europe/Berlin")
ABSENT = sentinel("ABSENT")
HUNDREDS = [
    100,
    Decimal("100.0"),
    Decimal("1e2"),
    100.0,
    "100",
    "100.00",
    " 100 ",
    "1e2",
    {"@unit": "EUR", "#text": "100"},
]
NO_VALUES = [ABSENT, None, "", "  ", "\n", {"@xsi:nil": "true", "#text": None}, {"@unit": "EUR", "#text": ""}]


class Scope(BodyScope):
    zone = BERLIN
    decimal_mark = ""


def scope_of(mark="", **fields):
    body = {name: value for name, value in fields.items() if value is not ABSENT}
    scope = Scope(body=body, header=Headers(), now=datetime(2026, 3, 1, tzinfo=UTC), var={"codes": {"100": "Ulm"}})
    scope.decimal_mark = mark
    return scope


ENVIRONMENT = Environment(zone=BERLIN)


def value(text, mark="", **fields):
    return ENVIRONMENT.compile(text).evaluate(scope_of(mark, **fields))


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("round(body.x * 100 / 119, 2)", Decimal("84.03")),
        ("body.x / 8", Decimal("12.5")),
        ("body.x * 1.19", 119),
        ("1.19 * body.x", 119),
        ("body.x + 1", 101),
        ("body.x - body.x", 0),
        ("body.x * body.x + body.x", 10100),
        ("body.x % 7", 2),
        ("-body.x", -100),
        ("body.x * 9223372036854775807", 922337203685477580700),
        ("[body.x, body.x, 1].sum() / 2", Decimal("100.5")),
        ("int(body.x) / 8", 12),
        ("(int(body.x) + 1) / int(body.x)", 1),
        ("size([body.x]) / 2", Decimal("0.5")),
        ("default(body.x, 0) + default(body.y, 0)", 100),
        ("body.x == 100 && 100.0 == body.x && !(body.x != 100)", True),
        ('body.x == "100" && body.x in ["100", "7"] && body.x in [100, 7] && body.x in [7.5, 100.0]', True),
        ('body.x == "0101" || body.x == "1,001"', False),
        ('body.x > 99 && body.x > "99" && body.x < 100.5 && body.x <= "100" && "1000.00" > body.x', True),
        ("body.x in var.codes ? var.codes[body.x] : ''", "Ulm"),
        ("lists.range(200)[body.x]", 100),
        ('lists.range(101).map(n, "a").join().substring(body.x)', "a"),
        ('[body.x, "99", 1000].map(n, n).sort().map(n, int(n))', [99, 100, 1000]),
        ('int(max(body.x, "99")) + int(min(body.x, "1000"))', 200),
        ('size([body.x, 100, "100.0"].distinct())', 1),
        ("math.greatest(body.x, 5) + floor(body.x) + round(body.x)", 300),
    ],
)
def test_a_number_is_its_value_in_every_spelling(text, result):
    assert [value(text, x=x) for x in HUNDREDS] == [result] * len(HUNDREDS)


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("has(body.x)", False),
        ("has(body.x.y)", False),
        ('default(body.x, "d")', "d"),
        ('default(body.x, body.y, body.x, "d")', "d"),
        ('default(body.x.y, "d")', "d"),
        ("default(decimal(body.x), 7)", 7),
        ("default(iban(body.x), 7)", 7),
        ("default(body.x * 2, 7)", 7),
        ('default(plainDate(body.x, "%d.%m.%Y"), 7)', 7),
        ("optional(body.x)", NONE),
        ('body.?x.orValue("d")', "d"),
        ('body.?x.?y.orValue("d")', "d"),
        ('body[?"x"].hasValue()', False),
        ('body.x == "" && body.x == null && body.x == body.y && body.x in ["", "A"]', True),
        ('body.x != "" || body.x != null', False),
        ('body.x == "DE" || body.x == 0 || body.x == false || body.x in ["DE"] || body.x in [0, 1]', False),
        ('body.x != "DE" && !(body.x == "DE") && !(body.x in ["DE"]) && body.x != 0', True),
        ('body.x < "2026-01-01" || body.x >= 0 || body.x < 5 || body.x < now || decimal(body.x) > 5', False),
        ('"DE" in body.x || body.x.startsWith("A") || body.x.matches("A")', False),
        ("body.x ? 1 : 2", 2),
        ("!body.x", True),
    ],
)
def test_no_value_has_one_meaning(text, result):
    assert [value(text, x=x) for x in NO_VALUES] == [result] * len(NO_VALUES)


def test_presence_tells_which_kind_of_no_value_it_was():
    found = [value("presence(body.x)", x=x) for x in [*NO_VALUES, [], 0, False, "a"]]
    assert found == ["absent", "null", "empty", "blank", "blank", "null", "empty", "empty", "value", "value", "value"]
    assert value('header["x"].presence()') == "absent"


def test_an_element_with_its_data_in_attributes_has_a_value_but_no_text():
    assert value('[has(body.x), default(body.x, "0"), default(body.x, {})]', x={"@id": "7"}) == [
        True,
        "0",
        {"@id": "7"},
    ]


@pytest.mark.parametrize("x", NO_VALUES)
def test_a_calculation_without_a_value_is_a_missing_field(x):
    with pytest.raises(MissingField, match="body.x"):
        value("2 * body.x", x=x)


@pytest.mark.parametrize("text", ['body.country == "DE"', "has(body.country.code)", "size(body.country) > 0"])
def test_a_name_beside_its_other_spelling_is_a_mistake_and_not_an_absent_field(text):
    with pytest.raises(MissingField, match="Country"):
        value(text, Country="DE")


@pytest.mark.parametrize(
    ("text", "fields", "result"),
    [
        ("body.a == body.b", {"a": "007", "b": "7"}, False),
        ("body.a == 7", {"a": "007"}, True),
        ('body.a == "DE"', {"a": " DE "}, True),
        ('body.a == "DE"', {"a": "de"}, False),
        ('string(body.a) == "1.10"', {"a": "1.1"}, False),
        ("string(body.a) < string(body.b)", {"a": "10", "b": "9"}, True),
        ("body.a == true && body.a && body.b == false", {"a": "TRUE", "b": "false"}, True),
        ("body.a == true", {"a": 2}, False),
        ("body.a < body.b", {"a": "A10", "b": "A9"}, True),
        ("body.a < body.b", {"a": "15.01.2026", "b": "01.02.2026"}, True),
        ("body.a < body.b", {"a": "2026-01-01T10:00:00+02:00", "b": "2026-01-01T09:00:00Z"}, True),
        ("body.a == body.b", {"a": "2026-01-01T11:00:00+02:00", "b": "2026-01-01T09:00:00Z"}, True),
        ("body.a == body.b", {"a": "2026-01-01", "b": date(2026, 1, 1)}, True),
        ("body.a == body.b", {"a": datetime(2025, 12, 31, 23, tzinfo=UTC), "b": date(2026, 1, 1)}, True),
        ("body.a == body.b", {"a": {"n": "1", "m": ""}, "b": {"n": 1}}, True),
        ("body.a.min()", {"a": ["2026-02-01", "", "2026-01-15"]}, "2026-01-15"),
        ("body.a.sort()", {"a": ["01.02.2026", None, "15.01.2026"]}, ["15.01.2026", "01.02.2026", None]),
        ("body.a.sum()", {"a": ["1.5", "", None, 2]}, Decimal("3.5")),
        ('body.a + " " + body.b', {"a": 7, "b": None}, "7 "),
        ("body.a + body.b", {"a": "Ada", "b": "L"}, "AdaL"),
        ("body.a + body.b", {"a": 100, "b": "19"}, 119),
        ('body.a.startsWith("1") && body.b.upper() == ""', {"a": 10115, "b": None}, True),
        ('body.a - body.b == duration("48h")', {"a": "2026-03-30", "b": "2026-03-28"}, True),
        ("left(body.a, body.b) + body.c.substring(body.b)", {"a": "007", "b": "2.00", "c": "  x "}, "00x "),
        ('{"1.50": "a"}[body.a] + {body.a: "b"}["1.5"]', {"a": Decimal("1.500")}, "ab"),
        ("body.a.groupBy(x, x).keys()", {"a": [Decimal("1.50"), "1.5", 2]}, ["1.5", 2]),
        ("7 / 2 + [7].map(n, n / 2)[0]", {}, 6),
    ],
)
def test_texts_and_codes_keep_their_meaning(text, fields, result):
    assert value(text, **fields) == result


def test_numbers_are_read_with_the_decimal_mark_of_their_file():
    assert value('body.a > body.b && body.a == 1000.5 && body.b == "99.5"', ",", a="1.000,50", b="99,50") is True
    assert value("round(body.a) + body.b * 2", ",", a="1.234", b="0,5") == 1235


@pytest.mark.parametrize(
    ("text", "fields", "code"),
    [
        ("body.a + body.b", {"a": "100", "b": "19"}, "M410"),
        ("body.a + 1", {"a": "abc"}, "M259"),
        ("body.a > 5", {"a": "n/a"}, "M259"),
        ("int(body.a)", {"a": "2.5"}, "M259"),
        ("body.a > body.b", {"a": "1,000", "b": "500.00"}, "M770"),
        ('body.a < "20000101"', {"a": "199912312359"}, "M770"),
        ("body.a > body.b", {"a": "100,5", "b": "n/a"}, "M770"),
        ("body.a > body.b", {"a": "01/02/2026", "b": "15/01/2026"}, "M770"),
    ],
)
def test_a_value_with_two_meanings_is_refused(text, fields, code):
    with pytest.raises(ExpressionError) as caught:
        value(text, **fields)
    assert caught.value.code == code


@pytest.mark.parametrize("text", ['"1" == 1', "1 * 1.5", '"a" + size(body.a)', "string(body.a) > 5", "default(body.a)"])
def test_literals_keep_the_types_of_cel(text):
    with pytest.raises(ExpressionProblems):
        ENVIRONMENT.compile(text)


SAMPLES = [
    *HUNDREDS,
    *NO_VALUES[1:],
    "DE",
    " DE",
    "DEU",
    "007",
    7,
    "7",
    "7.0",
    "-7",
    -7,
    True,
    "true",
    "True",
    "1.10",
    "1.1",
    "+7",
    "1",
    "X",
    "no",
    "false",
    "EUR100",
    "15JAN2026",
    "20260115",
    DeclaredText("1.10"),
    DeclaredText(" DE"),
    DeclaredText("100"),
]
LITERALS = {'"DE"': "DE", '"100"': "100", '"007"': "007", '"7"': "7", '"1.10"': "1.10", '"true"': "true", '""': "", '"-7"': "-7",
            "100": 100, "7": 7, "1.1": Decimal("1.1"), "true": True, '"1"': "1", '"X"': "X", '"no"': "no", '"20260115"': "20260115", "null": None}  # fmt: skip


def outcome(call):
    try:
        return call()
    except ExpressionError as error:
        return error.code


@pytest.mark.parametrize("literal", LITERALS)
def test_the_quick_ways_agree_with_the_general_function(literal):
    for x in SAMPLES:
        scope = scope_of(x=x)
        equal = outcome(partial(equal_values, scope, x, LITERALS[literal], Meter(100)))
        texts = [f"body.x == {literal}", f"!({literal} != body.x)", f"body.x in [{literal}]", f"{literal} in [body.x]"]
        assert [outcome(partial(ENVIRONMENT.compile(text).evaluate, scope)) for text in texts] == [equal] * 4, x
        if literal != "null":
            is_less = ordering("<", has_word=is_limit_of_letters(LITERALS[literal]))
            less = outcome(partial(is_less, scope, x, LITERALS[literal], None))
            assert outcome(lambda scope=scope: ENVIRONMENT.compile(f"body.x < {literal}").evaluate(scope)) == less, x


def test_the_quick_way_of_two_fields_agrees_with_the_general_function():
    program = ENVIRONMENT.compile("body.a == body.b")
    for a, b in product(SAMPLES, repeat=2):
        scope = scope_of(a=a, b=b)
        assert outcome(partial(program.evaluate, scope)) == outcome(partial(equal_values, scope, a, b, Meter(9))), (
            a,
            b,
        )


def test_a_list_of_cases_chooses_as_its_conditions_do():
    texts = [f"body.x == {literal}" for literal in LITERALS if literal not in ("1.1", "true", "null", '""')]
    texts += ['body.x == ""', 'body.x != "DE"', "body.x > 7 || body.x", 'body.x.startsWith("D")']
    for x, order in product([ABSENT, *SAMPLES], (1, -1)):
        usable = [text for text in texts[::order] if type(outcome(lambda text=text, x=x: value(text, x=x))) is bool]
        wanted = tuple(at for at, text in enumerate(usable) if value(text, x=x))
        assert ENVIRONMENT.compile_cases(usable).matching(scope_of(x=x)).cases == wanted, x


@pytest.mark.parametrize("x", NO_VALUES)
def test_a_case_that_is_false_for_lack_of_a_value_names_the_field(x):
    choice = ENVIRONMENT.compile_cases(['body.x == "DE"', "body.x < 5", 'body.x != ""']).choose(scope_of(x=x))
    assert (choice.cases, [(at, error.place) for at, error in choice.missing]) == ((), [(0, "body.x"), (1, "body.x")])


@pytest.mark.parametrize(
    ("text", "is_chosen"),
    [('body.x != "DE"', True), ('!(body.x == "DE")', True), ("size(body.x) == 0", True), ('body.x == "DE"', False)],
)
def test_an_absent_field_can_make_a_case_true(text, is_chosen):
    assert bool(ENVIRONMENT.compile_cases([text]).choose(scope_of()).cases) == is_chosen


def test_a_row_of_a_routing_table_is_found_by_its_value():
    rows = [f'(body.x) == "{key}"' for key in ("100", "DE", "FR")]
    assert ENVIRONMENT.compile_cases(rows).choose(scope_of(x=100)).cases == (0,)


@pytest.mark.parametrize("x", HUNDREDS)
@pytest.mark.parametrize(
    "text",
    ["var.codes[?body.x]", "var.?codes[body.x]", '{100: "Ulm"}[?body.x]', 'lists.range(101).map(n, "Ulm")[?body.x]'],
)
def test_an_optional_index_takes_any_spelling_of_its_key(text, x):
    assert value(f'{text}.orValue("no")', x=x) == "Ulm"


@pytest.mark.parametrize("x", [" 2026-03-01 ", "2026-03-01Z", "2026-03-01+01:00", "2026-03-01-05:00"])
def test_a_day_is_the_same_with_blanks_or_an_offset(x):
    assert value('body.x == "2026-03-01" && body.x in ["2026-03-01"] && body.x in [body.y]', x=x, y="2026-03-01")
    assert value('translate(body.x, {"2026-03-01": 1}, 0)', x=x) == 1
    assert value('body.x + duration("24h")', x=x) == date(2026, 3, 2)


@pytest.mark.parametrize(("x", "is_equal"), [("2026-02-28T23:00:00Z", True), ("2026-03-01T00:00:00Z", False)])
def test_the_text_of_a_day_equals_that_of_its_start(x, is_equal):
    assert value('body.x <= "2026-03-01" && body.x >= "2026-03-01"', x=x) is is_equal
    assert value('body.x == "2026-03-01"', x=x) is is_equal


@pytest.mark.parametrize("pattern", ["{}", "A{}", "00{}", "47-{}"])
def test_a_list_of_codes_is_searched_without_a_comparison_for_each_item(pattern, monkeypatch):
    monkeypatch.delattr(value_comparisons, "equal_values")
    codes = [pattern.format(number) for number in range(10, 200)]
    assert ENVIRONMENT.compile("body.x in body.all").evaluate(scope_of(x=pattern.format(1), all=codes)) is False


@pytest.mark.parametrize(
    ("x", "other"),
    [*(("100", other) for other in HUNDREDS), *((other, "100") for other in HUNDREDS), ("0", "-0"), ("A1", "A1\n")],
)
def test_a_list_is_searched_for_other_spellings(x, other):
    assert value("body.x in body.all", x=x, all=["7", other])


@pytest.mark.parametrize("x", HUNDREDS)
def test_the_totals_of_groups_are_found_by_any_spelling_of_their_keys(x):
    totals = "body.keys.groupBy(k, k).transformMap(k, group, size(group) > 1, size(group))"
    assert value(f"body.keys.map(k, default({totals}[k], 0))", keys=[x, "100", 7]) == [2, 2, 0]


PAGE = (ROOT / "docs" / "reference" / "values.md").read_text()


@pytest.mark.parametrize(("text", "result"), re.findall(r"^\| `(.+?)` \| `(.+?)` \| .", PAGE, re.MULTILINE))
def test_the_examples_of_the_manual_give_their_results(text, result):
    body = json.loads(PAGE.split("```json")[1].split("```")[0])
    found = value(text, **body)
    assert (str(found) if type(found) is Decimal else json.dumps(found)) == result


@pytest.mark.parametrize("text", ["default(body.x, body.y)", f"default(body.x, {'body.z, body.x, ' * 11}body.y)"])
def test_an_element_with_only_attributes_gives_way_to_a_single_value(text: str) -> None:
    element = {"@type": "work"}
    for single in ("301", 0, {"@type": "cell", "#text": "301"}, "", None):
        assert value(text, x=element, y=single) == single
    for record in ({"@id": "7"}, {"No": "7"}, ["7"]):
        assert value(text, x=element, y=record) == element
    for others in ({}, {"y": ""}, {"y": "301"}, {"y": {"@type": "cell"}}):
        assert value(f'{text}["@type"]', x=element, **others) == "work"
    with pytest.raises(ExpressionError, match=r"body\.y"):
        value(text, x=element)
    with pytest.raises(ExpressionError, match=r"body\.y"):
        value(text, x="")
