"""Readers of numbers, booleans, dates, durations and sizes give what a text means, or an error."""

from collections.abc import Callable
from contextlib import suppress
from datetime import date
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from support.expression_scope import value
from support.open_codecs import csv_codec, xml_codec

from esb import MessageError
from esb.config.contracts.value_types import from_text
from esb.plugin.option_types import Duration, Percent, Rate, Size

SEEDED = settings(max_examples=80, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
AMOUNTS = st.decimals("0.001", 100_000, places=3)


def readings(kind: Any, text: str) -> list[Any]:
    """The results of all readers that accept the text."""
    readers: list[Callable[[], Any]] = [
        lambda: xml_codec(types={"v": kind}).decode(f"<v>{text}</v>".encode()).tree["v"],
        lambda: csv_codec(types={"v": kind}).decode(f'v\n"{text}"\n'.encode()).tree["rows"][0]["v"],
        lambda: value(f"{kind}(body)", body=text),
        lambda: value(f"{kind}(string({kind}(body)))", body=text),
        lambda: from_text("boolean" if kind == "bool" else kind, text),
    ]
    found = []
    for read in readers:
        with suppress(MessageError, ValueError):
            found.append(read())
    return found


@pytest.mark.parametrize("kind", ["int", "decimal"])
@SEEDED
@given(st.lists(st.sampled_from([*"0017.,-+e_", "234", "9" * 19, "NaN"]), min_size=1, max_size=5).map("".join))
@example("-12")
@pytest.mark.slow
def test_all_readers_give_the_number_that_is_written(kind: str, text: str) -> None:
    found = readings(kind, text)
    meant = text[-1] + text[:-1] if text[-1] in "+-" else text  # exports of accounting have the sign at the end
    assert found == [Decimal(meant) for _ in found], text
    assert len(found) == 5 or text != "-12"


@pytest.mark.parametrize(("words", "meant"), [("true 1", {True}), ("false 0", {False}), ("2 -1 tru null", set())])
def test_all_readers_agree_on_booleans(words: str, meant: set[bool]) -> None:
    for word in words.split():
        assert {read for form in (word, word.upper(), f" {word.title()} ") for read in readings("bool", form)} == meant


@pytest.mark.slow
@SEEDED
@given(
    st.dates(date(1970, 1, 1)),
    st.sampled_from(["%d.%m.%Y", "%Y%m%d", "%m/%d/%Y"]),
    st.sampled_from(["UTC", "Europe/Berlin", "-11:00"]),
)
@example(date(1, 1, 1), "%d.%m.%Y", "UTC")
def test_a_date_is_written_as_it_was_read(day: date, form: str, zone: str) -> None:
    text = day.strftime(form.replace("%Y", f"{day.year:04}"))
    assert value(f'formatDate(string(date(body, "{form}")), "{form}", "{zone}")', body=text) == text


@pytest.mark.slow
@SEEDED
@given(AMOUNTS, st.sampled_from([("ms", 0.001), ("s", 1), ("m", 60), ("h", 3600)]))
def test_a_duration_is_the_same_in_options_and_expressions(amount: Decimal, unit: tuple[str, float]) -> None:
    text, seconds = f"{amount}{unit[0]}", float(amount) * unit[1]
    assert value("duration(string(duration(body)))", body=text).total_seconds() == pytest.approx(seconds)
    assert Duration.parse(text) == pytest.approx(seconds)
    assert Duration.parse(str(Duration.parse(text))) == pytest.approx(seconds, abs=0.001)  # printed in milliseconds


@pytest.mark.slow
@SEEDED
@given(AMOUNTS, st.sampled_from([("kB", 10**3), ("GB", 10**9), ("MiB", 2**20)]))
@example(Decimal(2_000_000), ("kB", 1000))
def test_sizes_rates_and_shares_are_printed_as_they_were_meant(amount: Decimal, unit: tuple[str, int]) -> None:
    assert Size.parse(str(Size.parse(f"{amount}{unit[0]}"))) == round(amount * unit[1])
    assert Rate.parse(str(Rate.parse(f"{amount}/d"))) == Rate(float(amount), 86_400)
    assert Percent.parse(str(Percent.parse(f"{amount % 100}%"))) == pytest.approx(float(amount % 100) / 100)
