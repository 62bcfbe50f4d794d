"""True and false in CSV files, in the words of the sender."""

from typing import Any

import pytest
from support.open_codecs import csv_codec

from esb import DecodeError


def read(cells: list[str], **options: Any) -> list[Any]:
    body = "".join(f"{number};{cell}\n" for number, cell in enumerate(cells))
    codec = csv_codec(delimiter=";", types={"paid": "bool"}, **options)
    return [row["paid"] for row in codec.decode(f"no;paid\n{body}".encode()).tree["rows"]]


@pytest.mark.parametrize(
    ("options", "cells", "values"),
    [
        ({}, ["true", "FALSE", "", "1", "0"], [True, False, None, True, False]),
        ({}, ["WAHR", "FALSCH", "VRAI", "FAUX"], [True, False, True, False]),
        ({"true": "ja", "false": "nein"}, ["ja", "Nein", "true", ""], [True, False, True, None]),
        ({"true": "X", "false": ""}, ["x", "", " "], [True, False, False]),
        ({"true": "0", "false": "1"}, ["0", "1"], [True, False]),
    ],
)
def test_a_boolean_is_read_in_the_words_of_the_file(options: Any, cells: list[str], values: list[Any]) -> None:
    assert read(cells, **options) == values


def test_booleans_written_in_the_words_of_the_file_are_read_again() -> None:
    codec = csv_codec(true="J", false="N", types={"paid": "bool"})
    rows = [{"no": "1", "paid": True}, {"no": "2", "paid": False}]
    assert codec.decode(codec.encode(rows)).tree == {"rows": rows}


def test_another_word_is_an_error_that_names_the_options() -> None:
    with pytest.raises(DecodeError, match='"ja" is not true or false. Write true = "ja"'):
        read(["ja"])
