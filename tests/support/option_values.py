"""Writes the values of options back as texts."""

from typing import Any, Final

from esb.plugin.option_types import DateFormat, Duration, Encoding, Expression, Percent, Rate, Secret, Size, Template

OPTION_TYPES: Final = (Duration, Size, Rate, Percent, Expression, Template, Secret, Encoding, DateFormat)


def encode_option(value: Any) -> Any:
    """msgspec's `enc_hook`: writes the value as in the configuration, and a secret as `***`."""
    if isinstance(value, Secret):
        return "***"
    if isinstance(value, OPTION_TYPES):
        return str(value)
    raise ValueError(f"cannot write a {type(value).__name__} into a configuration")
