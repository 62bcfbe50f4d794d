"""Numbers in CSV files as programs and spreadsheets of all countries write them."""

from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.formats.csv import esb_codecs
from support.open_codecs import csv_codec
from support.plugin_context import FakeServices, make_context, options_of

from esb import DecodeError
from esb.config.tables.csv_cells import Mark, cell_number
from esb.expressions.library import cleansing


@pytest.mark.parametrize(
    ("english", "value"),
    [
        ("950.00", "950.00"),
        ("1,234.50", "1234.50"),
        ("1,234", "1234"),
        ("12,345,678.9", "12345678.9"),
        ("1 234.50", "1234.50"),
        ("1'234.50", "1234.50"),
        ("5.00-", "-5.00"),
        (".5", "0.5"),
        ("-.5", "-0.5"),
        ("0.125", "0.125"),
        ("1.5E+03", "1500"),
    ],
)
def test_a_decimal_point_and_a_decimal_comma_are_read_alike(english: str, value: str) -> None:
    german = english.translate(str.maketrans(".,", ",."))
    assert cell_number(english, ".") == cell_number(german, ",") == Decimal(value)


@pytest.mark.parametrize("text", ["12,34.5", "1,2345", "x", "", "1.2.3", "--5", "NaN"])
@pytest.mark.parametrize("mark", [".", ",", ""])
def test_a_text_that_is_no_number_stays_one(text: str, mark: Mark) -> None:
    if not (text == "1,2345" and mark == ","):
        assert cell_number(text, mark) is None


def test_a_fraction_without_its_zero_is_a_number_in_expressions_too() -> None:
    assert (cleansing.decimal(",5", ","), cleansing.decimal("-.25", ".")) == (Decimal("0.5"), Decimal("-0.25"))


@pytest.mark.parametrize(("text", "value"), [("0.125", "0.125"), ("-0.500", "-0.5"), ("20.75-", "-20.75")])
def test_without_a_declared_mark_a_number_that_is_clear_is_read(text: str, value: str) -> None:
    codec = csv_codec(delimiter=";", types={"rate": "decimal"})
    assert codec.decode(f"no;rate\n1;{text}\n".encode()).tree["rows"][0]["rate"] == Decimal(value)


@pytest.mark.parametrize("text", ["1.234", "-25.000", "1.234-"])
def test_a_number_that_can_be_thousands_is_refused(text: str) -> None:
    with pytest.raises(DecodeError, match='Write decimal = "," or "."'):
        csv_codec(delimiter=";", types={"rate": "decimal"}).decode(f"no;rate\n1;{text}\n".encode())


def codec_with_total(total: Decimal) -> Any:
    component = esb_codecs()[0]
    services = FakeServices(expressions={"total": lambda _: total})
    options = options_of(component, foot=1, sum={"amount": "total"}, decimal=".")
    return component.open(options, make_context(services)).__enter__()  # type: ignore[attr-defined]


def test_a_control_total_adds_numbers_with_thousands() -> None:
    body = b'id,amount\n1,"1,000.00"\n2,234.50\nSUM,"1,234.50"\n'
    assert len(codec_with_total(Decimal("1234.50")).decode(body).tree["rows"]) == 2


def test_a_control_total_names_the_cell_that_is_no_number() -> None:
    with pytest.raises(
        DecodeError, match="found 234.50. The invalid line 2 is not in the sum: .*amount.*'many'"
    ) as caught:
        list(codec_with_total(Decimal("1234.50")).parts([b"id,amount\n1,many\n2,234.50\nSUM,1234.50\n"], "rows"))
    assert caught.value.code == "M291"


@pytest.mark.parametrize(("text", "mark"), [("0.125", ","), ("-0,125", "."), ("01.250-", ","), ("1.25", ",")])
def test_a_fraction_with_the_other_mark_is_no_number(text: str, mark: Mark) -> None:
    assert cell_number(text, mark) is None


def test_an_amount_that_is_padded_with_zeros_may_have_thousands() -> None:
    assert cell_number("001.250,50", ",") == Decimal("1250.50")
