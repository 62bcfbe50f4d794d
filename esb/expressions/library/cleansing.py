"""Functions that clean data: letter case, decimal commas, telephone numbers, IBANs, checksums and code maps.

An ambiguous value is an error, never a guess.
"""

import re
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, NamedTuple

from esb.errors import ExpressionError
from esb.expressions.cures import find_amount_call, with_call
from esb.expressions.library.conversions import read_decimal, to_decimal
from esb.expressions.operators import TypeMismatch, UnreadableValue
from esb.expressions.values import describe_value

_NO_DIGIT: Final = re.compile(r"\D")
_WORD: Final = re.compile(r"[^\W\d_]+(?:['’][^\W\d_]+)*")
_DIGIT_GROUPS: Final = r"(?:\d+|\d{{1,3}}(?:{mark}\d{{3}})+)"
_PHONE_SEPARATORS: Final = re.compile(r"[\s().\-/\u2010-\u2015\u00a0\u202f]+")
_OPTIONAL_TRUNK_ZERO: Final = re.compile(r"\(\s*0\s*\)")


class DiallingRules(NamedTuple):
    """How telephone numbers of a country are written.

    `trunk_prefix` begins a national number and is left out after the country code. A number without it is complete from
    `min_full_length` digits on; 0 means never. `international_prefix` replaces the +; "" when a country has several.
    """

    country_code: str
    trunk_prefix: str
    min_full_length: int
    international_prefix: str


_WITH_TRUNK_ZERO: Final = (
    "AE971 AL355 AT43 AU61 BA387 BD880 BE32 BG359 CH41 DE49 EG20 FI358 FR33 GB44 HR385 ID62 IE353 IL972 IR98 "
    "JO962 JP81 KE254 KR82 LI423 MA212 MD373 ME382 MK389 MY60 NG234 NL31 NZ64 PH63 PK92 RO40 RS381 SA966 SE46 "
    "SI386 SK421 TH66 TR90 TW886 UA380 VN84 XK383 ZA27"
)
_WITHOUT_TRUNK_PREFIX: Final = (
    "AD376 CL56 CR506 CY357 CZ420 DK45 EE372 ES34 GI350 GR30 HK852 IS354 IT39 KW965 LU352 LV371 MC377 MT356 MX52 "
    "NO47 PA507 PL48 PT351 QA974 SG65 SM378 TN216 VA39"
)
_IBAN_COUNTRIES: Final = (
    "AD24 AE23 AL28 AT20 AZ28 BA20 BE16 BG22 BH22 BI27 BR29 BY28 CH21 CR22 CY28 CZ24 DE22 DJ27 DK18 DO28 EE20 "
    "EG29 ES24 FI18 FK18 FO18 FR27 GB22 GE22 GI23 GL18 GR27 GT28 HN28 HR21 HU28 IE22 IL23 IQ23 IS26 IT27 JO30 "
    "KW30 KZ20 LB28 LC32 LI21 LT20 LU20 LV21 LY25 MC27 MD24 ME22 MK19 MN20 MR27 MT31 MU30 NI28 NL18 NO15 OM23 "
    "PK24 PL28 PS29 PT25 QA29 RO24 RS22 RU33 SA24 SC31 SD18 SE24 SI19 SK24 SM27 SO23 ST25 SV28 TL23 TN24 TR26 "
    "UA29 VA22 VG24 XK20 YE30"
)

_INTERNATIONAL_PREFIXES: Final = frozendict(
    AU="0011",
    HK="001",
    ID="",
    JP="010",
    KE="000",
    KR="",
    NG="009",
    SG="000",
    TH="001",
    TW="002",
)

DIALLING_RULES: Final = {
    **{
        item[:2]: DiallingRules(item[2:], trunk, whole, _INTERNATIONAL_PREFIXES.get(item[:2], "00"))
        for listed, trunk, whole in ((_WITH_TRUNK_ZERO, "0", 0), (_WITHOUT_TRUNK_PREFIX, "", 1))
        for item in listed.split()
    },
    "BR": DiallingRules("55", "0", 10, ""),
    "BY": DiallingRules("375", "8", 9, "810"),
    "CA": DiallingRules("1", "1", 10, "011"),
    "CN": DiallingRules("86", "0", 11, "00"),
    "HU": DiallingRules("36", "06", 0, "00"),
    "IN": DiallingRules("91", "0", 10, "00"),
    "KZ": DiallingRules("7", "8", 10, "810"),
    "LT": DiallingRules("370", "0", 8, "00"),
    "RU": DiallingRules("7", "8", 10, "810"),
    "US": DiallingRules("1", "1", 10, "011"),
}
"""Rules by the two-letter country code of ISO 3166."""

IBAN_LENGTHS: Final = frozendict({item[:2]: int(item[2:]) for item in _IBAN_COUNTRIES.split()})
"""Length of an IBAN in characters, by country."""


def _require_text(function: str, value: Any, argument: int = 0) -> str:
    if not isinstance(value, str):
        raise TypeMismatch(f"{function}()", value, argument=argument)
    return value


def lower(value: Any) -> str:
    """`text.lower()`: lower case, in every alphabet."""
    return _require_text("lower", value).lower()


def upper(value: Any) -> str:
    """`text.upper()`: upper case, in every alphabet."""
    return _require_text("upper", value).upper()


def title_case(value: Any) -> str:
    """`text.titleCase()`: each word begins with a capital letter, the rest is lower case."""
    return _WORD.sub(lambda found: found[0][:1].upper() + found[0][1:].lower(), _require_text("titleCase", value))


def squeeze(value: Any) -> str:
    """`text.squeeze()`: replaces each run of white space by one space and removes it at both ends."""
    return " ".join(_require_text("squeeze", value).split())


def decimal(value: Any, decimal_mark: Any = None) -> Decimal:
    """`decimal(x)`, or `decimal(text, ",")` for a text with a decimal comma."""
    if decimal_mark is None or (not isinstance(value, str) and decimal_mark in (",", ".")):
        return to_decimal(value)
    text = _require_text("decimal", value).strip()
    if decimal_mark not in (",", "."):
        raise ExpressionError(f'decimal(): the mark is "," or ".", not {describe_value(decimal_mark)}', code="M259")
    whole, _, fraction = text.partition(decimal_mark)
    if whole.isdigit() and fraction.isdigit() and text.isascii():  # no sign and no thousands
        return read_decimal(f"{whole}.{fraction}")
    found = _number_pattern(decimal_mark).fullmatch(text)
    if found is None or (found[1] and found[4]):
        reason = f'is not a number with "{decimal_mark}" before its decimal places'
        raise UnreadableValue(text, with_call(reason, find_amount_call(text)))
    whole = found[2] if found[2].isdigit() else _NO_DIGIT.sub("", found[2])
    return read_decimal(f"{found[1] or found[4]}{whole}.{found[3] or ''}")


@lru_cache(maxsize=2)
def _number_pattern(mark: str) -> re.Pattern[str]:
    """The pattern of a number with this decimal mark. Thousands may be separated by the other mark, a space or an
    apostrophe, but always by the same one. 0.125 is a fraction with the other mark, and never 125."""
    other = "." if mark == "," else ","
    whole = "|".join(
        _DIGIT_GROUPS.format(mark=re.escape(separator)) for separator in (other, " ", "\u00a0", "\u202f", "'", "’")
    )
    only_fraction = rf"(?={re.escape(mark)}\d)"
    no_fraction = rf"(?!0\d*{re.escape(other)}\d+[+-]?$)"
    return re.compile(rf"([+-]?){no_fraction}({whole}|{only_fraction})(?:{re.escape(mark)}(\d*))?([+-]?)", re.ASCII)


def phone(value: Any, country: Any) -> str:
    """`phone(text, "DE")`: the number in E.164 form, `+4930123456`. A number without a + belongs to that country."""
    text = _require_text("phone", value)
    rules = dialling_rules(country)
    digits = _PHONE_SEPARATORS.sub(
        "", _OPTIONAL_TRUNK_ZERO.sub("", text) if text.lstrip().startswith(("+", "00")) else text
    )
    if digits.startswith("+"):
        found = digits[1:]
    elif rules.international_prefix and digits.startswith(rules.international_prefix):
        found = digits.removeprefix(rules.international_prefix)
    elif rules.trunk_prefix and digits.startswith(rules.trunk_prefix):
        found = rules.country_code + digits.removeprefix(rules.trunk_prefix)
    elif rules.min_full_length and len(digits) >= rules.min_full_length:
        found = rules.country_code + digits
    else:
        raise UnreadableValue(
            text, f"is not a complete telephone number of {country}: it must begin with {rules.trunk_prefix} or +"
        )
    if not (found.isascii() and found.isdigit()) or not 7 <= len(found) <= 15 or found.startswith("0"):
        raise UnreadableValue(text, "is not a telephone number")
    return f"+{found}"


def dialling_rules(country: Any) -> DiallingRules:
    """The dialling rules of a country. Raises ExpressionError for an unknown country."""
    found = DIALLING_RULES.get(_require_text("phone", country, 1))
    if found is None:
        raise UnreadableValue(country, f"is not a country that phone() knows: {', '.join(sorted(DIALLING_RULES))}")
    return found


def iban(value: Any) -> str:
    """`iban(text)`: without spaces, in upper case. An error when the length or the checksum is wrong."""
    found = re.sub(r"\s", "", _require_text("iban", value)).upper()
    if not is_iban(found):
        raise ExpressionError("iban(): its country, its length or its checksum is wrong", code="M259")
    return found


def is_iban(value: Any) -> bool:
    """`isIban(text)`: whether length and checksum are right. Spaces and letter case are ignored."""
    text = re.sub(r"\s", "", _require_text("isIban", value)).upper()
    return len(text) == IBAN_LENGTHS.get(text[:2], 0) and text[2:4].isdigit() and _mod97(text[4:] + text[:4]) == 1


def is_mod97(value: Any) -> bool:
    """`isMod97(text)`: whether the two check digits at the end are right by ISO 7064 (LEI)."""
    return _mod97(re.sub(r"\s", "", _require_text("isMod97", value)).upper()) == 1


def _mod97(text: str) -> int:
    """The remainder of dividing by 97, with A as 10. -1 for a text with other characters."""
    if not (text.isascii() and text.isalnum()) or len(text) > 100:
        return -1
    return int("".join(str(int(letter, 36)) for letter in text)) % 97


def is_luhn(value: Any) -> bool:
    """`isLuhn(text)`: the checksum of card numbers, IMEIs and many customer numbers. Ignores spaces and dashes."""
    digits = re.sub(r"[\s-]", "", _require_text("isLuhn", value))
    if not (digits.isascii() and digits.isdigit()) or len(digits) < 2:
        return False
    doubled = (int(digit) * (1 + place % 2) for place, digit in enumerate(reversed(digits)))
    return sum(sum(divmod(number, 10)) for number in doubled) % 10 == 0


def is_gtin(value: Any) -> bool:
    """`isGtin(text)`: an EAN or UPC of 8, 12, 13 or 14 digits with a right check digit."""
    digits = _require_text("isGtin", value)
    if not (digits.isascii() and digits.isdigit()) or len(digits) not in (8, 12, 13, 14):
        return False
    return sum(int(digit) * (1 + 2 * (place % 2)) for place, digit in enumerate(reversed(digits))) % 10 == 0
