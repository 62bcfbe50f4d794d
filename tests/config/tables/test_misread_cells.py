"""A cell says its meaning in words, and one that only looks like a condition gets the spelling that works."""

from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from esb.config.tables.csv_cells import cell_number
from esb.config.tables.misread_cells import CellReader

READER = CellReader(partial(cell_number, delimiter=";"))
WITH_COMMA = CellReader(partial(cell_number, mark=",", delimiter=";"))
DECISION = CellReader(cell_number, lists_ranges=False)

MEANINGS = {
    "": "any value",
    "DE": "exactly the text DE",
    "DE/AT": "DE or AT",
    "! DE, AT | CH": "any value except DE, AT or CH",
    "30-": "exactly -30",
    "01000-09999": "01000 to 09999",
    "00-950": "00 to 950, or the text 00-950",
    ">= 100 < 500": "100 or more, but less than 500",
    "> 2026-12-31": "after 2026-12-31",
    ">30kg": "text in alphabetical order: after 30kg",
    "0-31,5": "the text 0-31 or 5",
    "1..5 | (empty) | WAHR": "1 to 5, no value or true",
    "! (empty)": "any value that is not empty",
    "10115, (starts with) 50,51": "10115 or starts with 50 or 51",
    "(exactly) 50*": "exactly the text 50*",
    "=> 3": "",
}
MISREAD = {
    "(starts with) 50": ["50*", "50xxx", "50???", "50\u2026", "^50.*", "starts with 50", "(starts with) 50*"],
    "(starts with) 50 | 51": ["50*, 51*", "50xxx-51xxx", "5[0-1]*", "(starts with) 50-51", "(starts with) 50 or 51"],
    "10115 | (starts with) A-1": ["A-1* | 10115"],
    "> 30": [">30kg", ">30KG", ">\u20ac30", "über 30", "more than 30 kg", "kg > 30", "\uff1e30"],
    ">= 30": ["\u226530kg", "ab 30", "30+", "30..", "30 or more"],
    "<= 31.5": ["<=31,5kg", "bis 31,5", "up to 31.5 kg", "max. 31,5", "..31.5"],
    "> 30 <= 50": [">30-50", ">30kg <=50kg", "über 30 bis 50", "30 < x <= 50", "(30..50]"],
    "0..31.5": ["0-31,5", "0 \u2013 31,5 kg", "0kg-31.5kg"],
    "10..19": ["10\u221219", "10\u201119", "10--19", "10~19", "10 to 19", "von 10 bis 19", "between 10 and 19"],
    "10..19 | 30..39": ["10-19, 30-39", "10-19,30-39", "10\u201319; 30\u201339", "10-19\n30-39", "10-19 | 30..39"],
    "1..5 | 31..100": ["1-5, 31-100"],
    "! 10..19": ["! 10-19"],
    "-10..5": ["-10-5", "-10..+5"],
    "50000..53999": ["53999-50000", "50 000 - 53 999"],
    ">= 09:00 <= 18:00": ["09:00..18:00", "9:00-18:00 Uhr"],
    ">= 2026-01-01 <= 2026-03-31": ["01.01.2026-31.03.2026", "2026-01-01 - 2026-03-31"],
    ">= A100 <= A199": ["A100..A199", "A100-A199"],
    "DE | AT": ["DE\nAT", "DE\r\nAT", "DE oder AT", "DE, AT,"],
    "! DE | AT": ["not DE or AT"],
    "(exactly) 50*": ["(Exactly) 50*", "(exactly)50*"],
    "": [
        "*50",
        "30>",
        "(ends with) 50",
        "5*0",
        "500g-2kg",
        ">1k",
        "1,000-2,000",
        "22:00-06:00",
        "Mo-Fr",
        "5 | >20",
        "DE | !AT",
        "(starts with)",
    ],
}
PLAIN = [
    *("A-100", "4711-0815", "4711-5000A", "978-3-16-148410-0", "AB 100", "MAX 30", "A1-B2", "10*20*30", "3XL", "XXL"),
    *("2026-01", "2026-01 | 2026-02", "15.01.2026", "2026-01-15T10:00:00+01:00", "2026-W05", "09:00", "2024/25"),
    *("00-950 | 01-234", "31-100, 31-200", "1000-001", "12345-6789", "SW1A 1AA", "12-14a", "1-2 Main Street"),
    *("+49-30123456", "030-123456, 040-654321", "030 12345-678", "1-800-555-0199", "4711-0815.1234", "(030) 123456"),
    *("Halm & Sons", "Baden-Württemberg", "19%", "500g", "C++", "A-B", "1.2.3", "not set", "Other...", "why?"),
    *(">= M", ">= 1000AA <= 1099ZZ", ">= 09:00", "> 2026-01", "1..5 | 8..9", "(starts with) 00-9", "(exactly) >30kg"),
]


@pytest.mark.parametrize(("cell", "words"), MEANINGS.items())
def test_a_cell_says_its_meaning(cell: str, words: str) -> None:
    assert READER.describe(cell) == words


@pytest.mark.parametrize(("cell", "spelling"), [(cell, right) for right, cells in MISREAD.items() for cell in cells])
def test_a_misread_cell_gets_the_spelling_that_works(cell: str, spelling: str) -> None:
    misread = READER.find_misread(cell)
    assert misread is not None
    assert misread.spellings == ((spelling,) if spelling else ())
    assert (spelling or misread.advice) in misread.message and "\n" not in misread.message


@pytest.mark.parametrize("cell", PLAIN)
def test_a_plain_value_gets_no_warning(cell: str) -> None:
    assert READER.describe(cell)
    assert READER.find_misread(cell) is None


def test_a_spelling_fits_the_decimal_mark_and_the_kind_of_its_table() -> None:
    assert READER.find_spellings("10-19,30") == ("10..19.30", "10..19 | 30")
    assert READER.find_spellings("1,5") == ("1.5", "1 | 5")
    assert WITH_COMMA.find_misread("0-31,5") is None
    assert WITH_COMMA.find_spellings(">31.5") == ("> 31,5",)
    assert (WITH_COMMA.describe("1.250"), WITH_COMMA.describe("1,250")) == ("exactly 1250", "exactly 1,25")
    listed = DECISION.find_misread("10-19, 30-39")
    assert listed is not None and not listed.spellings
    assert 'a row of its own for "10..19" and for "30..39"' in listed.message


PIECES = [*"0159-,.|;!<>=*x ()\nA", "..", "30", "000", "kg", " bis ", " or ", "(starts with) ", "(empty)", "(exactly) "]


@given(st.lists(st.sampled_from(PIECES), max_size=9).map("".join), st.sampled_from([READER, WITH_COMMA, DECISION]))
@pytest.mark.slow
def test_each_offered_spelling_is_valid_and_gets_no_warning(cell: str, reader: CellReader) -> None:
    is_wrong = reader.find_misread(cell) or not reader.describe(cell)
    for spelling in (*(reader.find_spellings(cell) if is_wrong else ()), reader.write_exactly(cell)):
        assert reader.describe(spelling)
        assert reader.find_misread(spelling) is None
