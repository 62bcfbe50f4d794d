"""A literal format is prepared once, and gives the values, errors and notes of the general function."""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

import pytest
from support.days import BERLIN, environment_in
from support.formatted_values import DAYS, damaged, date_format, formatted_call, iso_value, moment, number_value

from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.expressions.generation import call_codegen
from esb.expressions.library.number_functions import parse_pattern
from esb.expressions.library.time_functions import find_timestamp, read_timestamp
from esb.message.dates.date_format import parse_format
from esb.message.dates.reading import date_reader
from esb.message.dates.writing import date_writer, write_date
from esb.message.trees.item_scope import FileScope
from esb.message.values.typed_values import declared_text


def outcome(call: Callable[[], Any]) -> tuple[object, str]:
    try:
        value = call()
    except ExpressionError as error:
        return error.code, str(error)
    return type(value), str(value)


def outcomes(text: str, values: list[Any], mark: str = "") -> list[Any]:
    environment = Environment(zone=BERLIN, checked=False)
    program = environment.compile(text)
    scope = FileScope(mark)
    found = []
    for value in values:
        scope["body"] = value
        found.append((value, outcome(partial(program.evaluate, scope))))
    return found


@pytest.mark.slow
def test_a_prepared_call_equals_the_general_one(monkeypatch: pytest.MonkeyPatch) -> None:
    dice = Random(2)
    for _ in range(200):
        name, literals, values = formatted_call(dice, 10)
        text = f"{name}(body, {json.dumps(literals)[1:-1]})"
        with monkeypatch.context() as patch:
            patch.setattr(call_codegen, "_prepared_call", lambda *_: None)
            general = outcomes(text, values)
        assert outcomes(text, values) == general, text


@pytest.mark.slow
@pytest.mark.parametrize("text", ["int(body)", "decimal(body)"])
@pytest.mark.parametrize("mark", ["", ".", ",", "?"])
def test_a_usual_number_is_converted_like_any_other(text: str, mark: str, monkeypatch: pytest.MonkeyPatch) -> None:
    dice = Random(3)
    values = [number_value(dice) for _ in range(1000)]
    fast = outcomes(text, values, mark)
    monkeypatch.setattr(call_codegen, "_compile_conversion", lambda *_: None)
    assert fast == outcomes(text, values, mark)


@pytest.mark.parametrize(
    ("text", "body"),
    [
        ('date(body, "%d. %B %y %R", "de", "Asia/Tokyo")', "4. März 26 10:30"),
        ('plainDate(body, ["%F", "%d.%m.%Y"])', "04.03.2026"),
        ('formatDate(body, "%A %T%z")', "2026-03-04"),
        ('formatNumber(body, "#,##0.00", ",")', "1234.5"),
    ],
)
def test_a_literal_format_is_not_looked_up_for_a_value(text: str, body: str) -> None:
    run = environment_in().compile(text).prepare()
    caches = (parse_format, date_reader, date_writer, parse_pattern)
    before = [cache.cache_info() for cache in caches]
    run({"body": body})
    assert [cache.cache_info() for cache in caches] == before


def test_a_day_is_written_like_its_midnight() -> None:
    dice = Random(4)
    for _ in range(200):
        form = parse_format(date_format(dice))
        midnight = moment(dice).replace(hour=0, minute=0, second=0, microsecond=0)
        text = write_date(midnight.date(), form, BERLIN)
        assert text + "AM" == write_date(midnight, parse_format(form.text + "%p"), BERLIN)


def test_a_day_is_read_like_its_midnight() -> None:
    dice = Random(7)
    for form in map(parse_format, DAYS * 50):
        text = str(damaged(dice, write_date(moment(dice), form, BERLIN)))
        day = general = None
        with suppress(ValueError):
            day = date_reader(form).read_day(text)
        with suppress(ValueError):
            general = date_reader(form).read(text, BERLIN).moment.date()
        assert day == general or form.has_time, text


def test_a_usual_timestamp_is_read_like_any_other() -> None:
    dice = Random(5)
    for text in (str(iso_value(dice)) for _ in range(1000)):
        general = outcome(partial(read_timestamp, text))
        assert outcome(partial(find_timestamp, text)) == (outcome(lambda: None) if general[0] == "M259" else general)


def test_format_writes_a_plain_text_and_an_integer_like_other_spellings() -> None:
    dice = Random(6)
    program = environment_in().compile('"%s|%-6s|%d|%+06d".format([body[0], body[0], body[1], body[1]])')
    for number in (dice.randint(-99999, 99999) for _ in range(100)):
        other = declared_text(str(number))
        assert program.evaluate({"body": [str(number), number]}) == program.evaluate({"body": [other, other]})


def test_a_made_text_takes_a_step_from_64_characters_on() -> None:
    program = Environment(budget=0).compile("upper(body)")
    assert program.evaluate({"body": "a" * 63}) == "A" * 63
    with pytest.raises(ExpressionError, match="steps"):
        program.evaluate({"body": "a" * 64})
