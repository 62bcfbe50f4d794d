"""Cleansing functions give an unambiguous value, or an error that says why not."""

from datetime import date
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.expression_scope import error, finding, value

from esb.expressions import Environment


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("'MÜLLER'.lower()", "müller"),
        ("'straße é'.upper()", "STRASSE É"),
        ('"JEAN-LUC O\'BRIEN".titleCase()', "Jean-Luc O'brien"),
        ("'  a\\u00a0 b\\n c '.squeeze()", "a b c"),
        ("decimal('1.234.567,80', ',')", Decimal("1234567.80")),
        ("decimal('1,234.50', '.')", Decimal("1234.50")),
        ("decimal('1 234,5-', ',')", Decimal("-1234.5")),
        ("decimal(\"-12'345.6\", '.')", Decimal("-12345.6")),
        ("decimal('0,001', ',')", Decimal("0.001")),
        ("decimal('12', ',')", Decimal(12)),
        ("decimal('10.50')", Decimal("10.50")),
        ("decimal(10.1)", Decimal("10.1")),
        ("date('24.12.2026', ['%d.%m.%Y', '%Y-%m-%d'])", date(2026, 12, 24)),
        ("date('2026-12-24', ['%d.%m.%Y', '%Y-%m-%d'])", date(2026, 12, 24)),
        ("date('24/12/2026', ['%d/%m/%Y', '%m/%d/%Y'])", date(2026, 12, 24)),
        ("date('02/02/2026', ['%d/%m/%Y', '%m/%d/%Y'])", date(2026, 2, 2)),
        ("phone('030 / 123-456', 'DE')", "+4930123456"),
        ("phone('+49 (0)30 123456', 'AT')", "+4930123456"),
        ("phone('0043 1 5880', 'DE')", "+4315880"),
        ("phone('(212) 555-0123', 'US')", "+12125550123"),
        ("phone('1-212-555-0123', 'CA')", "+12125550123"),
        ("phone('06 698 1234', 'IT')", "+39066981234"),
        ("phone('06 1 234 5678', 'HU')", "+3612345678"),
        ("phone('612 34 56 78', 'ES')", "+34612345678"),
        ("iban('de89 3704 0044 0532 0130 00')", "DE89370400440532013000"),
        ("isIban('GB82 WEST 1234 5698 7654 32')", True),
        ("isIban('GB82 WEST 1234 5698 7654 33')", False),
        ("isIban('DE8937040044053201300')", False),
        ("isIban('')", False),
        ("isMod97('5493001KJTIIGC8Y1R12')", True),
        ("isMod97('5493001KJTIIGC8Y1R13')", False),
        ("isMod97('5493-01')", False),
        ("isLuhn('4111 1111 1111 1111')", True),
        ("isLuhn('4111 1111 1111 1112')", False),
        ("isLuhn('0')", False),
        ("isGtin('4006381333931')", True),
        ("isGtin('4006381333932')", False),
        ("isGtin('036000291452') && isGtin('96385074')", True),
        ("isGtin('123')", False),
        ("translate('D', {'D': 'DE', 'A': 'AT'})", "DE"),
        ("translate('X', {'D': 'DE'}, 'X')", "X"),
        ("translate(7, {7: 'seven'})", "seven"),
    ],
)
def test_an_unambiguous_value_is_cleansed(text: str, result: Any) -> None:
    assert value(text) == result


@pytest.mark.parametrize(
    ("text", "code", "output"),
    [
        ("date('02/03/2026', ['%d/%m/%Y', '%m/%d/%Y'])", "M259", "a different date in each"),
        ("date('2026', ['%d.%m.%Y', '%Y-%m-%d'])", "M259", "not a date of the forms"),
        ("decimal('1.23', ',')", "M259", 'with "," before'),
        ("decimal('1.234.56', ',')", "M259", 'with "," before'),
        ("decimal('1,234,567', ',')", "M259", 'with "," before'),
        ("decimal('1.234 567,0', ',')", "M259", 'with "," before'),
        ("decimal('-1-', ',')", "M259", 'with "," before'),
        ("decimal('1', ';')", "M259", "the mark is"),
        ("phone('123456', 'DE')", "M259", "it must begin with 0 or +"),
        ("phone('030 CALL ME', 'DE')", "M259", "is not a telephone number"),
        ("phone('+49', 'DE')", "M259", "is not a telephone number"),
        ("phone('030123456', dyn('XX'))", "M259", "not a country"),
        ("iban('DE00 3704 0044 0532 0130 00')", "M259", "its checksum is wrong"),
        ("translate('X', {'D': 'DE'})", "M391", "The map has D"),
        ("translate('D', dyn(5))", "M254", ""),
        ("dyn(1).lower()", "M254", ""),
    ],
)
def test_an_ambiguous_value_is_an_error_and_no_guess(text: str, code: str, output: str) -> None:
    found = error(text)
    assert found.code == code
    assert output in str(found)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("phone(header.tel, 'XX')", "E227"),
        ("phone(header.tel)", "E223"),
        ("isLuhn(5)", "E224"),
        ("header.x.titlecase()", "E222"),
        ("decimal(header.x, 5)", "E224"),
        ("header.x.lower() + 1", "E224"),
    ],
)
def test_a_wrong_use_is_found_before_any_message(text: str, code: str) -> None:
    assert finding(text).code == code


@pytest.mark.slow
@given(st.decimals(-(10**12), 10**12, places=2), st.sampled_from([(",", "."), (".", ",")]))
def test_a_number_with_thousands_apart_is_read_back(number: Decimal, marks: tuple[str, str]) -> None:
    point, apart = marks
    text = f"{number:,}".replace(",", "_").replace(".", point).replace("_", apart)
    program = Environment().compile("decimal(body, var)")
    assert program.evaluate({"body": text, "var": point}) == number


@pytest.mark.slow
@given(st.text("0123456789+-() /", max_size=20), st.sampled_from(["DE", "US", "IT", "RU", "CN"]))
def test_a_cleansed_number_stays_as_it_is(text: str, country: str) -> None:
    program = Environment().compile("phone(body, var)")
    try:
        made = program.evaluate({"body": text, "var": country})
    except Exception as refused:
        assert getattr(refused, "code", "") == ("M259" if text.strip() else "M251")
        return
    assert program.evaluate({"body": made, "var": country}) == made
