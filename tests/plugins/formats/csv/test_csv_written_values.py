"""Generated tables with values of all types are written as the standard library writes their texts."""

import csv
import io
import random
from datetime import date, timedelta
from decimal import Decimal, localcontext
from typing import Any

import pytest
from esb_plugins.formats.csv.writer import WriteOptions, Writer

from esb import CsvDialect, EncodeError

COLUMNS = ("id", "a", "b", "c")
WRONG_VALUES = [(Decimal("NaN"), "M226"), (Decimal("1." + "0" * 10_001), "M226"), ([1], "M227"), ("=A1", "M229")]


def draw_cell(dice: random.Random, mark: str) -> tuple[Any, str]:
    """A value with its expected text."""
    whole = dice.randrange(10 ** dice.choice([0, 2, 50]))
    number = Decimal(f"{dice.choice('+-')}{whole}E{dice.randint(-12, 3)}")
    day = date.min + timedelta(dice.randrange(10**6))
    text = "".join(dice.choices('aä1., ;"\r\n', k=dice.randrange(4)))
    numbers = [(-whole, str(-whole)), (number, f"{number:zf}".replace(".", mark)), (1e-5, f"0{mark}00001")]
    others = [(None, ""), (True, "true"), (day, day.isoformat()), (timedelta(seconds=1.5), "1.5s"), (text, text)]
    return dice.choice([*numbers, *others])


def test_a_table_has_the_bytes_that_the_standard_library_writes() -> None:
    dice = random.Random(1)
    for _ in range(300):
        delimiter = dice.choice(",;-")
        mark = dice.choice(".,")
        expected = io.StringIO()
        reference = csv.DictWriter(expected, COLUMNS, delimiter=delimiter)
        reference.writeheader()
        rows = []
        for number in range(dice.randrange(12)):
            cells = {name: draw_cell(dice, mark) for name in dice.sample("abc", dice.randint(2, 3))}
            rows.append({"id": number} | {name: value for name, (value, _) in cells.items()})
            reference.writerow({"id": number} | {name: text for name, (_, text) in cells.items()})
        writer = Writer(WriteOptions(dialect=CsvDialect(delimiter), decimal=mark, columns=COLUMNS))
        with localcontext(capitals=dice.randrange(2)):
            assert writer.write(rows).decode() == expected.getvalue()


def test_the_error_names_the_first_wrong_cell_in_the_order_of_the_file() -> None:
    dice = random.Random(2)
    for _ in range(100):
        rows: list[dict[str, Any]] = [dict.fromkeys("abc", 1) for _ in range(10)]
        codes = {}
        for value, code in WRONG_VALUES:
            number = dice.randrange(10)
            name = dice.choice("abc")
            rows[number][name] = value
            codes[f"body.rows[{number}].{name}"] = code
        with pytest.raises(EncodeError) as raised:
            Writer(WriteOptions(formula="refuse")).write(rows)
        assert (raised.value.place, raised.value.code) == min(codes.items())
