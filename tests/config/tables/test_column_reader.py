"""A cell gets the warning if the other cells of its column show that it is not meant as it is read."""

import pytest

from esb.config.tables.column_reader import ColumnReader
from esb.config.tables.csv_cells import cell_number
from esb.config.tables.misread_cells import CellReader, MisreadCell

COLUMNS = {
    "kg": ["> 30", "10000..19999"],
    "country": ["DE | AT", "FR"],
    "postcode": ["01000-09999", "20095"],
    "zip_area": ["10-19", "20"],
    "size": ["500g", "1kg"],
    "customer": ["Halm", "Otto", "VW", "00100-00199"],
    "carrier": ["DHL", "UPS"],
}


def find_misread(column: str, cell: str) -> MisreadCell | None:
    return ColumnReader(CellReader(cell_number), column, [*COLUMNS[column], cell]).find_misread(cell)


@pytest.mark.parametrize(
    ("column", "spelling", "cells"),
    [
        ("kg", "30", ["30 kg", "30kg", "30%", "EUR 30"]),
        ("kg", "*", ["all", "egal", "-"]),
        ("kg", "10 | 20", ["10 20", "10/20"]),
        ("country", "NO | SE", ["NO SE", "NO+SE", "NO & SE", "NO und SE", "NO OR SE"]),
        ("country", "! DE", ["NOT DE", "non-DE", "ohne DE"]),
        ("country", "DE", ["de", "De"]),
        ("country", "*", ["alle", "any"]),
        ("postcode", "(starts with) 50", ["50%", "50x", "50er", "PLZ 50", "50"]),
        ("postcode", "(starts with) 50 | 51 | 52", ["50-52", "50..52", "50-51, 52", "50, 51, 52", "50 51 52"]),
        ("postcode", "50667 | 50668", ["50667 50668", "50667/50668"]),
        ("postcode", "(starts with) 50 | 51", [f"(starts with) 50{sign}51" for sign in (" ", "/", " + ", " and ")]),
        ("postcode", "(starts with) 01 | 50 | 51", ["(starts with) 01 | 50 51"]),
        ("postcode", "(starts with) 50", ["(starts with) 5O"]),
        ("postcode", "50000-53999", ["5OOOO-53999"]),
        ("country", "(starts with) DE | AT", ["(starts with) DE AT"]),
        ("kg", "> 30", ["> 3O", "> 3o"]),
        ("kg", "10", ["l0", "1O"]),
        ("size", "> 30", ["> 3O"]),
    ],
)
def test_a_cell_that_does_not_fit_gets_the_spelling_that_works(column: str, spelling: str, cells: list[str]) -> None:
    for cell in cells:
        misread = find_misread(column, cell)
        assert misread is not None, cell
        assert misread.spellings == (spelling,)
    assert find_misread(column, spelling) is None


@pytest.mark.parametrize(
    ("column", "cells"),
    [
        ("kg", ["30", "0-30", "n/a", "100 000", "(exactly) 30 kg"]),
        ("country", ["DE/AT", "DE-BY", "ALL", "New Zealand", "(exactly) DE AT"]),
        ("postcode", ["1010", "1012 AB", "114 55", "00-950", "SW1A 1AA", "D-50667", "(exactly) 50"]),
        ("postcode", ["(starts with) 114 5", "(starts with) SW1 1", "1000-001"]),
        ("zip_area", ["50-53"]),
        ("carrier", ["3O", "O2", "(starts with) 030 123", "90210-1234", ">= A1"]),
        ("size", ["250g", "19%", "all", "40/42"]),
        ("customer", ["VW AG", "42", "vw", "4711-2"]),
        ("carrier", ["VW AG", "own"]),
    ],
)
def test_a_value_that_may_be_meant_gets_no_warning(column: str, cells: list[str]) -> None:
    assert [cell for cell in cells if find_misread(column, cell)] == []


@pytest.mark.parametrize(("column", "cell"), [("postcode", "50000-5399"), ("carrier", "50000-5399"), ("kg", "100-20")])
def test_a_range_that_lacks_a_digit_gets_the_warning(column: str, cell: str) -> None:
    misread = find_misread(column, cell)
    assert misread is not None
    assert "looks like a range" in misread.problem
