"""The functions that cut and fill texts, format numbers, and encode or sign texts."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from support.expression_scope import ENVIRONMENT, SCOPE, error, finding, value
from support.small_configs import BEGIN, lint_messages, loaded, registry

from esb.config.tools.affected_routes import affected_routes
from esb.errors import BudgetExceeded, ExpressionError
from esb.expressions import Environment
from esb.message.trees.item_scope import BodyScope
from esb.redaction import Secrets

FOX = "The quick brown fox jumps over the lazy dog"
FOX_SIGNATURE = "f7bc83f430538424b13298e6aa6fb143ef4d59a14946175997479dbc2d1a3cd8"


class CommaScope(BodyScope):
    decimal_mark = ","


@pytest.mark.parametrize(
    ("text", "body", "result"),
    [
        ("padLeft(body, 4, '0')", 7, "0007"),
        ("padLeft(body, 4, 0)", {"@unit": "kg", "#text": "-7"}, "-007"),
        ("padLeft(body, 4, '0')", "-A", "00-A"),
        ("padLeft('7', body)", "3", "  7"),
        ("padRight(body, 5, '.-')", None, ".-.-."),
        ("padRight(body, 2)", "long", "long"),
        ("[left(body, 0), right(body, 0), right(body, 2)]", 1234, ["", "", "34"]),
        ("[before(body, '-'), after(body, '-')]", "a", ["a", ""]),
        ("repeat('-', body)", Decimal("2.0"), "--"),
        (
            "[isBlank(body.a), body.b.isBlank(), isBlank(body.c.d), isBlank(header.x)]",
            {"a": " ", "b": None},
            [True] * 4,
        ),
        ("[isBlank(body.a), isBlank(body.b)]", {"a": 0, "b": False}, [False, False]),
        ("string(abs(body))", "-12345678901234567890123456789012.50", "12345678901234567890123456789012.50"),
        ("[sign(body), trunc(body), math.round(body)].join(' ')", "-0.4", "-1 0 0"),
        ("[sign(body), trunc(body), math.round(body)].join(' ')", Decimal("2.5"), "1 2 3"),
        ("string(math.round(body))", 0.49999999999999994, "0"),
        ("sha256(body) == sha256('7') && hex(sha256(body)) == sha256(body)", 7, True),
        ("[base64.encode(body), urlEncode(body + '/')]", "ä", ["w6Q=", "%C3%A4%2F"]),
    ],
)
def test_a_function_takes_the_usual_spellings(text: str, body: Any, result: Any) -> None:
    program = Environment().compile(text)
    assert program.evaluate({**SCOPE, "body": body}) == result


@pytest.mark.parametrize(
    ("number", "pattern", "result"),
    [
        ("-1234567.125", "#,##0.00", "-1,234,567.13"),
        ("999.995", "#,##0.00", "1,000.00"),
        ("-0.004", "0.00", "0.00"),
        ("0.5", "#.##", "0.5"),
        ("2.00", "#.##", "2"),
        ("1e3", "0", "1000"),
        ("7", "000000", "000007"),
        ("-5", "€ #,###.00", "-€ 5.00"),
        ("5", "0.00 Fr.", "5.00 Fr."),
        ("-5", "+0", "-5"),
        ("-5", "0.0;(0.0)", "(5.0)"),
        ("-5", "0.0;0.0", "-5.0"),
    ],
)
def test_a_number_is_formatted_the_same_in_each_spelling(number: str, pattern: str, result: str) -> None:
    for spelling in (number, Decimal(number), float(number)):
        assert value(f"formatNumber(body, '{pattern}')", body=spelling) == result


@pytest.mark.parametrize(
    "pattern", ["#.##0,00", "0,00", "0,000", "#,##", "%.2f", "N2", "0.0E0", "0.#0", "0#", "", "EUR"]
)
def test_a_pattern_that_cannot_be_meant_is_found_by_the_check(pattern: str) -> None:
    found = finding(f"formatNumber(body, '{pattern}', ',')")
    assert (found.code, found.offset) == ("E227", 19)


@pytest.mark.parametrize("text", ["formatNumber(1, '0', ';')", "hmac('a', 'secret:hmac_x')", "hmac('a', raw, 'md4')"])
def test_another_literal_that_cannot_be_right_is_found_by_the_check(text: str) -> None:
    assert finding(text).code == "E227"


def test_numbers_in_texts_have_the_decimal_mark_of_the_file() -> None:
    program = ENVIRONMENT.compile("[formatNumber(body, '0.00'), string(abs(body))]")
    assert program.evaluate(CommaScope(body="-1.234,5")) == ["-1234.50", "1234.5"]


@pytest.mark.parametrize(
    ("text", "body", "code"),
    [
        ("left('a', body)", -1, "M258"),
        ("left('a', body)", "1.5", "M258"),
        ("padLeft('a', 3, body)", "", "M258"),
        ("padLeft(body, 3)", ["a", "b"], "M254"),
        ("abs(body)", True, "M259"),
        ("urlDecode(body)", "%E4", "M259"),
        ("unhex(body)", "4", "M259"),
        ("formatNumber(1, '0', ',', body)", ",", "M258"),
    ],
)
def test_an_unfit_argument_is_an_error(text: str, body: Any, code: str) -> None:
    assert error(text, body=body).code == code


@pytest.mark.parametrize("call", ["padLeft('', 60000000)", "padRight('', 60000000)", "repeat('ab', 30000000)"])
def test_a_text_over_the_limit_is_not_made(call: str) -> None:
    assert isinstance(error(call), BudgetExceeded)


@pytest.mark.parametrize("call", ["sha256", "hex", "urlEncode", "parseJson", "toJson"])
def test_a_long_text_counts_against_the_budget(call: str) -> None:
    program = Environment(registry().functions, budget=10).compile(f"{call}(body)")
    with pytest.raises(BudgetExceeded):
        program.evaluate({"body": f'"{"a" * 1000}"'})


def test_a_whole_number_for_hex_names_format() -> None:
    assert "%x" in finding("hex(255)").hint


def test_a_signature_uses_only_the_secrets_that_are_named_for_it(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("key\n")
    secrets = Secrets({"hmac_shop": "file:key", "hmac_lost": "file:lost", "admin": "file:key"}, tmp_path)
    program = Environment(secrets=secrets).compile(f"hmac('{FOX}', body)")
    assert {program.evaluate({"body": key}) for key in ("secret:hmac_shop", "key", b"key")} == {FOX_SIGNATURE}
    for key, reason in (("secret:admin", "begin with hmac_"), ("secret:hmac_lost", "cannot be read"), ("", "empty")):
        with pytest.raises(ExpressionError, match=reason):
            program.evaluate({"body": key})


@pytest.mark.parametrize(("key", "codes"), [("secret:hmac_shop", []), ("secret:hmac_shp", ["E227"]), ("abc", ["W326"])])
def test_the_check_knows_the_secrets_of_a_signature(key: str, codes: list[str]) -> None:
    do = f"""[{{ set = {{ "header.x" = 'hmac(raw, "{key}")' }} }}]"""
    route = f'[route.a]\nfrom = {{ memory = "in" }}\ndo = {do}\nto = ["erp"]\n'
    lines = lint_messages(f'{BEGIN}[secrets]\nhmac_shop = "env:SHOP"\n{route}')
    assert [line.removeprefix("warning ").split()[1] for line in lines] == codes


def test_another_key_of_a_signature_affects_the_routes() -> None:
    route = '[route.a]\nfrom = { memory = "in" }\nto = ["erp"]\n'
    before, after = (loaded(f'{BEGIN}[secrets]\nhmac_shop = "env:{name}"\n{route}') for name in "AB")
    assert affected_routes(before, after) == {"a"}
