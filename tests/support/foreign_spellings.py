"""Numbers, days, times of day and booleans as SAP, HL7, EDIFACT, banks and Excel write them."""

from datetime import date, time
from decimal import Decimal

from esb.message.values.typed_values import with_decimal_mark

_GERMAN = str.maketrans(",.", ".,")
_GERMAN_MONTHS = [
    "Januar",
    "Februar",
    "März",
    "April",
    "Mai",
    "Juni",
    "Juli",
    "August",
    "September",
    "Oktober",
    "November",
    "Dezember",
]


def _german(number, form=",.2f"):
    return format(number, form).translate(_GERMAN)


def _sign(number, minus="-", plus=""):
    return minus if number < 0 else plus


NUMBERS = {
    "SAP, sign at the end": lambda n: f"{abs(n):.2f}{_sign(n, plus=' ')}",
    "SAP, negative zero": lambda n: f"{abs(n):.2f}{'-' if n <= 0 else ''}",
    "SAP, list": lambda n: f"{_german(abs(n)):>16}{_sign(n)}",
    "SAP, quantity": lambda n: _german(n, ",.3f"),
    "SAP, quantity in a file with its mark": lambda n: with_decimal_mark(_german(n).removesuffix(",00"), ","),
    "SAP, quantity in a file with semicolons": lambda n: with_decimal_mark(_german(n).removesuffix(",00"), "?"),
    "SAP, padded": lambda n: f"{n:012.2f}",
    "HL7, NM": lambda n: f"{n:+08.2f}",
    "HL7, with a unit": lambda n: f"{n:.2f} mg",
    "EDIFACT": lambda n: _german(n.normalize(), "f"),
    "MT940": lambda n: f"{_sign(n)}{_german(abs(n), '.2f').removesuffix('00')}",
    "MT940, with its mark": lambda n: f"{_sign(n, 'D', 'C')}{_german(abs(n), '.2f')}",
    "bank, credit": lambda n: f"{abs(n):,.2f} {_sign(n, 'DR', 'CR')}",
    "bank, Soll und Haben": lambda n: f"{_german(abs(n))}{_sign(n, 'S', 'H')}",
    "bank, signs at the end": lambda n: f"{_german(abs(n))}{_sign(n, plus='+')}",
    "bank, Swiss": lambda n: f"{n:,.2f}".replace(",", "'"),
    "bank, currency first": lambda n: f"SEK {n:.2f}",
    "Excel, thousands": lambda n: f"{n:,.2f}".removesuffix(".00"),
    "Excel, French": lambda n: _german(n).replace(".", "\u202f"),
    "Excel, accounting": lambda n: f"({-n:,.2f})" if n < 0 else f"{n:,.2f}",
    "Excel, dollars": lambda n: f"{_sign(n)}${abs(n):,.2f}",
    "Excel, euros": lambda n: f"{_german(n)} €",
    "Excel, scientific": lambda n: _german(float(n), ".9E"),
    "Excel, minus sign": lambda n: f"{n:.2f}".replace("-", "\u2212"),
}
DAYS = {
    "SAP, HL7, EDIFACT 102": lambda d: f"{d:%Y%m%d}",
    "SAP, list": lambda d: f"{d:%d.%m.%Y}",
    "SAP, Japan": lambda d: f"{d:%Y/%m/%d}",
    "HL7, with a time": lambda d: f"{d:%Y%m%d}000000.000+0000",
    "EDIFACT 203": lambda d: f"{d:%Y%m%d}0000",
    "EDIFACT 303": lambda d: f"{d:%Y%m%d}0000UTC",
    "bank, short year": lambda d: f"{d:%d.%m.%y}",
    "bank, British": lambda d: f"{d:%d/%m/%Y}",
    "bank, Dutch": lambda d: f"{d:%d-%m-%Y}",
    "bank, Oracle": lambda d: f"{d:%d-%b-%Y}".upper(),
    "bank, SAS": lambda d: f"{d:%d%b%y}".upper(),
    "Excel, American": lambda d: f"{d.month}/{d.day}/{d:%y}",
    "Excel, long": lambda d: f"{d:%A, %B} {d.day}, {d.year}",
    "Excel, short name": lambda d: f"{d:%b} {d.day}, {d.year}",
    "Excel, German": lambda d: f"{d.day}. {_GERMAN_MONTHS[d.month - 1]} {d.year}",
    "Excel, with a time": lambda d: f"{d:%d.%m.%Y} 00:00",
    "Excel, no zeros": lambda d: f"{d.year}-{d.month}-{d.day}",
}
DAYS_IN_DIGITS = {
    "MT940, EDIFACT 101": lambda d: f"{d:%y%m%d}",
    "bank, day first": lambda d: f"{d:%d%m%Y}",
    "Excel, serial": lambda d: str((d - date(1899, 12, 30)).days),
}
"""Beside other digits these are numbers: nothing shows that they are days."""
MONTHS = {
    "card": lambda d: f"{d:%m/%y}",
    "bank": lambda d: f"{d:%m/%Y}",
    "SAP": lambda d: f"{d:%m.%Y}",
    "SAP, period": lambda d: f"0{d:%m/%Y}",
    "Excel": lambda d: f"{d:%b-%y}",
    "Excel, long": lambda d: f"{d:%B %Y}",
    "Excel, no zero": lambda d: f"{d.year}-{d.month}",
}
CLOCKS = {
    "SAP": lambda t: f"{t:%H:%M:%S}",
    "Excel": lambda t: f"{t.hour}:{t:%M}",
    "Excel, American": lambda t: f"{t:%I:%M %p}".lstrip("0"),
    "Excel, German": lambda t: f"{t.hour}:{t:%M} Uhr",
    "bank, French": lambda t: f"{t.hour}h{t:%M}",
}
BOOLEANS = [
    ("1", "0"), (1, 0), ("X", "N"), ("J", "N"), ("Y", "N"), ("T", "F"), ("TRUE", "False"), ("WAHR", "FALSCH"),
    ("VRAI", "FAUX"), ("Yes", "No"), ("-1", "0"), (-1, 0), ("1.0", "0.0"), ("01", "00"),
]  # fmt: skip


def draw_number(random):
    whole = random.choice([0, 1, 9, 10, 100, 1000, 1250, random.randrange(2_000_000)])
    cents = random.choice([0, 0, 50, random.randrange(100)])
    return Decimal(random.choice([1, 1, -1]) * (whole * 100 + cents)).scaleb(-2)


def draw_day(random):
    return date(random.choice([2025, 2026, 2026]), random.randint(1, 12), random.choice([1, 2, 9, 10, 12, 28]))


def draw_clock(random):
    return time(random.randrange(24), random.choice([0, 15, 30]))
