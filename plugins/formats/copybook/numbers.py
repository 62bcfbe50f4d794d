"""Reads and writes the numbers of COBOL: zoned, packed and binary, without loss."""

from decimal import Decimal
from typing import Any, Final, Literal

from esb_plugins.formats.copybook.layout import Item
from esb_plugins.formats.copybook.options import Signs

_POSITIVE: Final = "{ABCDEFGHI"
_NEGATIVE: Final = "}JKLMNOPQR"
_MICRO_FOCUS: Final = "pqrstuvwxy"
_MINUS: Final = frozenset((0xB, 0xD))

ByteOrder = Literal["big", "little"]


class InvalidNumber(ValueError):
    """The bytes are not a number of this kind, or the value does not fit."""


class NumberFormat:
    """Reads and writes the numbers of one code page. `order` is the byte order of binary numbers."""

    def __init__(self, encoding: str, order: ByteOrder, signs: Signs) -> None:
        self._positive, self._negative = (_POSITIVE, _NEGATIVE) if signs == "letters" else ("0123456789", _MICRO_FOCUS)
        self._encoding = encoding
        self._ebcdic = "0".encode(encoding) == b"\xf0"
        self._order: ByteOrder = order

    def read(self, data: bytes, item: Item) -> int | Decimal:
        """The number that the bytes stand for. It is a Decimal when the picture has decimals or over 18 digits are
        used. Raises InvalidNumber."""
        if item.kind == "binary":
            value = int.from_bytes(data, self._order, signed=item.signed)
            negative = value < 0
            digits = str(abs(value))
        elif item.kind == "packed":
            negative, digits = _read_packed(data)
        else:
            negative, digits = self._read_zoned(data, item)
        if item.decimals or len(digits.lstrip("0")) > 18:
            return Decimal((int(negative), tuple(map(int, digits)), -item.decimals))
        return -int(digits) if negative else int(digits)

    def _read_zoned(self, data: bytes, item: Item) -> tuple[bool, str]:
        text = data.decode(self._encoding)
        if item.separate_sign:
            sign, digits = (text[0], text[1:]) if item.separate_sign == "leading" else (text[-1], text[:-1])
            return sign == "-", _checked_digits(digits if sign in "+-" else "")
        at = 0 if item.sign_first else len(data) - 1
        if self._ebcdic:
            zone = data[at] >> 4
            digit = str(data[at] & 15)
            negative = zone in _MINUS
            if zone < 0xA:
                raise InvalidNumber
        else:
            letters = next((row for row in (_POSITIVE, _NEGATIVE, _MICRO_FOCUS) if text[at] in row), "0123456789")
            negative = letters in (_NEGATIVE, _MICRO_FOCUS)
            digit = str(letters.find(text[at]))
        if negative and not item.signed:
            raise InvalidNumber("it is negative, and the picture has no S")
        return negative, _checked_digits(text[:at] + digit + text[at + 1 :])

    def write(self, value: Any, item: Item) -> bytes:
        """The bytes of a value. Raises InvalidNumber when it is not a number, or does not fit without loss."""
        if isinstance(value, bool) or not isinstance(value, (int, Decimal)) or not Decimal(value).is_finite():
            raise InvalidNumber(f"a number belongs here, not {value!r:.40}")
        digits = _picture_digits(Decimal(value), item)
        negative = value < 0
        if negative and not item.signed:
            raise InvalidNumber("the number is negative, and the picture has no S")
        if item.kind == "binary":
            return (-int(digits) if negative else int(digits)).to_bytes(item.size, self._order, signed=item.signed)
        if item.kind == "packed":
            return bytes.fromhex(
                digits.rjust(item.size * 2 - 1, "0") + ("D" if negative else "C" if item.signed else "F")
            )
        if item.separate_sign:
            sign = "-" if negative else "+"
            return (sign + digits if item.separate_sign == "leading" else digits + sign).encode(self._encoding)
        if not item.signed:
            return digits.encode(self._encoding)
        at = 0 if item.sign_first else len(digits) - 1
        marked = (self._negative if negative else self._positive)[int(digits[at])]
        if not self._ebcdic:
            return (digits[:at] + marked + digits[at + 1 :]).encode(self._encoding)
        encoded = bytearray(digits.encode(self._encoding))
        encoded[at] = (0xD0 if negative else 0xC0) | int(digits[at])
        return bytes(encoded)


def _read_packed(data: bytes) -> tuple[bool, str]:
    spelled = data.hex()
    if spelled[-1] not in "abcdef":
        raise InvalidNumber
    return int(spelled[-1], 16) in _MINUS, _checked_digits(spelled[:-1])


def _checked_digits(text: str) -> str:
    if not text or not (text.isascii() and text.isdigit()):
        raise InvalidNumber
    return text


def _picture_digits(value: Decimal, item: Item) -> str:
    """All digits of the picture, without the decimal point. Raises InvalidNumber when the value does not fit."""
    if value and abs(value.adjusted()) > 1000:
        raise InvalidNumber(f"the number has over 1000 digits, and the picture has {item.digits}")
    whole, _, fraction = f"{value.copy_abs():f}".partition(".")
    fraction = fraction.rstrip("0")
    if len(fraction) > item.decimals:
        raise InvalidNumber(f"the number has more than {item.decimals} decimal places. Round it before the write")
    digits = (whole + fraction.ljust(item.decimals, "0")).lstrip("0")
    if len(digits) > item.digits:
        raise InvalidNumber(f"the number has {len(digits)} digits, and the picture has {item.digits}")
    return digits.rjust(item.digits, "0")
