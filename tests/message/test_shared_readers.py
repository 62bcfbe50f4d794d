"""A number, a time and a CSV file mean the same wherever they are read."""

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from esb_plugins.formats.avro.values import ValueConverter
from esb_plugins.formats.csv.writer import WriteOptions, Writer
from hypothesis import example, given, settings
from hypothesis import strategies as st
from support.open_codecs import csv_codec

from esb import DateFormat, cell_value
from esb.config.contracts.value_types import from_text
from esb.config.key_files import parse_expiry
from esb.expressions.file_numbers import decimal_of_file
from esb.message.masking import Mask
from esb.message.trees.item_scope import FileScope


@settings(derandomize=True, deadline=None, max_examples=300)
@given(st.text("0125.,-'e_ ", min_size=1, max_size=7), st.sampled_from(["", ".", ","]))
@example("5-", "")
@example("1,5E3", ",")
@example("1_000", ".")
@pytest.mark.slow
def test_decimal_reads_each_number_as_types_does(text: str, mark: Any) -> None:
    try:
        number = cell_value(text, "decimal", mark, ";")
    except ValueError:
        return
    assert number is None or decimal_of_file(FileScope(mark or "?"), text) == number


def test_a_typographic_minus_is_read_and_a_separator_names_its_option() -> None:
    assert cell_value("\u22120,25", "decimal", ",") == Decimal("-0.25")
    with pytest.raises(ValueError, match='write decimal = "\\."$'):
        cell_value("1,234.50", "decimal")


@pytest.mark.parametrize("text", ["2026-12-24T19.30+01:00", "2026-12-24T19:30.5Z", "2026-12-24+01:00"])
def test_a_time_that_python_would_misread_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a time"):
        from_text("timestamp", text)
    with pytest.raises(ValueError, match="not a date"):
        parse_expiry(text)


def test_csv_and_avro_write_the_day_of_the_time_zone_of_the_bus() -> None:
    zone, evening = ZoneInfo("Europe/Berlin"), datetime(1970, 1, 1, 23, 30, tzinfo=UTC)
    rows = [{"a": at} for at in (evening, datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC))]
    written = Writer(WriteOptions(dates=DateFormat("%d.%m.%Y"), zone=zone)).write(rows)
    assert written.split() == [b"a", b"02.01.1970", b"01.01.0001", b"31.12.9999"]
    assert ValueConverter({"type": "int", "logicalType": "date"}, zone).convert(evening, "body") == 1


@pytest.mark.parametrize(
    "body",
    ["\ufeffpassword,id\nhush,1\n", "sep=;\nid;password\n1;hush\n", "Users\n\nid,password\n1,hush\n",
     "id,password\r1,hush\r", 'id, "password"\n1, "a, hush"\n', 'id,password\n"a" b",hush\n', "id,password\nr,1,hush\n"],
)  # fmt: skip
def test_a_hidden_column_is_hidden_in_each_form_that_is_read(body: str) -> None:
    assert "hush" not in Mask().body(body)


@pytest.mark.parametrize("row", ["x,3,see line 3,", "1,2,3,order-3-see line 3"])
def test_a_row_that_names_a_line_is_not_taken_for_a_returned_one(row: str) -> None:
    [read] = csv_codec(header=False, columns=[*"abcd"]).decode(f"{row}\n".encode()).tree["rows"]
    assert list(read.values()) == row.split(",")
