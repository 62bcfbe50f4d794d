"""Draws calls with formats of dates and numbers, and values for them: good ones, damaged ones, and other types."""

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any

from support.days import BERLIN

from esb.message.dates.date_format import parse_format
from esb.message.dates.names import LANGUAGES
from esb.message.dates.writing import write_date
from esb.message.values.typed_values import declared_text, with_decimal_mark

DAYS = [
    *("%d.%m.%Y", "%m.%d.%Y", "%Y%m%d", "%F", "%D", "%-d.%-m.%y", "%e %b %1930y", "%A, %d. %B %Y", "%^b %Y", "%Y"),
    *("%e.%m.%Y", "%-m/%-d/%Y"),
    *("%Y%j", "%G-W%V-%u", "%Y %U %a", "%F %W", "%_d/%m/%y%%", "%F %b", "%d.%m.", "%d.%M.%Y", "%F %d", "%q", ""),
]
TIMES = [" %R", "T%TZ", "%H%M%S", " %I:%M %p", " %-H %P", " %T.%N%:z", " %T.%L%z", " %R %Z", "%z", " %p", " %s%3f"]
OTHERS = [None, "", " ", True, 7, 20261224, 1.5, [], ["1"], {"@a": "1"}, {"a": "1"}, Decimal("-0.0"), 2**63, date.max]
PATTERNS = ["#,##0.00", "0", "000000", "#0,000,000.0##", "#,000", "#.##", ".00", "0.0%", "+0.00 €;(0)", "#,##0", "0#"]
MOMENTS = [datetime(1, 1, 1), datetime.max, datetime(2026, 3, 29, 2, 30), datetime(2026, 10, 25, 2, 30)]


def damaged(dice: Random, text: str) -> Any:
    """Mostly the text itself."""
    at = dice.randint(0, len(text))
    changed = text[:at] + dice.choice([*"0369 -.,W٣", ""]) + text[at + dice.randrange(2) :]
    element = {"@a": "", "#text": text}
    return dice.choice([*[text] * 5, changed, changed, f" {text}\n", declared_text(text), element, dice.choice(OTHERS)])


def date_format(dice: Random) -> str:
    return dice.choice(DAYS) + dice.choice(["", dice.choice(TIMES)])


def moment(dice: Random) -> datetime:
    drawn = datetime(1930, 1, 1) + timedelta(seconds=dice.uniform(0, 45e8))
    return dice.choice([drawn, drawn, drawn.replace(microsecond=0), dice.choice(MOMENTS)])


def iso_value(dice: Random) -> Any:
    at = moment(dice)
    text = at.isoformat() + dice.choice(["", "Z", "Z", "+02:00", "-11:30", "+01:60", "789Z"])
    return dice.choice([at.date(), at.replace(tzinfo=UTC), damaged(dice, text[:10]), *[damaged(dice, text)] * 2])


def number_value(dice: Random) -> Any:
    bound = 10 ** dice.choice([0, 2, 4, 7, 19])
    number = Decimal(dice.randrange(bound)).scaleb(-dice.randrange(6)).copy_sign(dice.choice([1, 1, -1]))
    text = format(number, dice.choice(["f", "f", ",f"]))
    text = dice.choice([text, text.translate(str.maketrans(".,", ",."))])
    marked = with_decimal_mark(damaged(dice, text), dice.choice(["", "", ",", ",", ".", "?"]))
    return dice.choice([number, int(number), float(number), *[marked] * 6])


def formatted_call(dice: Random, count: int) -> tuple[str, list[Any], list[Any]]:
    """The name of a function, its arguments behind the first, and `count` values for the first."""
    name = dice.choice(["date", "date", "plainDate", "formatDate", "formatNumber"])
    if name == "formatNumber":
        marks = dice.choice([[], [","], [".", "'"], [",", ""], [",", ","]])
        return name, [dice.choice(PATTERNS), *marks], [number_value(dice) for _ in range(count)]
    options = dice.choice([[], [], [], ["de"], ["Asia/Tokyo"], ["pl", "-03:00"], ["Nowhere"]])
    form = date_format(dice)
    if name == "formatDate":
        return name, [form, *options], [iso_value(dice) for _ in range(count)]
    language = LANGUAGES[next((option for option in options if option in LANGUAGES), "en")]
    values = [damaged(dice, write_date(moment(dice), parse_format(form), BERLIN, language)) for _ in range(count)]
    return name, [dice.choice([form, form, [date_format(dice), form]]), *options], values
