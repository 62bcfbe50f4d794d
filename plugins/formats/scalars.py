"""Single values as the writers of several formats spell them."""

from datetime import date, timedelta
from decimal import Decimal

from esb import EncodeError, spell_moment, spell_number

Scalar = int | float | Decimal | date | timedelta
"""A boolean is an `int` too."""


def spell_scalar(value: Scalar) -> str:
    """The text of a boolean, a number, a time or a duration. Raises ValueError for a number without digits."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return spell_number(value) if isinstance(value, (int, float, Decimal)) else spell_moment(value)


def scalar_text(value: Scalar, place: str) -> str:
    """Returns the text of a boolean, a number, a time or a duration. Raises EncodeError for a number without digits."""
    try:
        return spell_scalar(value)
    except ValueError as error:
        raise EncodeError(str(error), code="M226", place=place) from None


def encode_value(text: str, encoding: str, place: str) -> bytes:
    """Encodes a text to bytes. Raises EncodeError for a character that the encoding lacks."""
    try:
        return text.encode(encoding)
    except UnicodeEncodeError as error:
        raise EncodeError(f"U+{ord(text[error.start]):04X} is not in {encoding}", code="M225", place=place) from None
