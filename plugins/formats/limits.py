"""The limits that several codecs check: of the size of a body, and of the value of an option."""

from esb import DecodeError, OptionError, Size


def check_size(
    body: bytes, max_size: Size, noun: str = "document", *, line: int | None = None, offset: int | None = None
) -> None:
    """Raises DecodeError for a body over `max_size`. `line` or `offset` is the beginning, as the format counts."""
    if len(body) > max_size:
        raise DecodeError(f"the {noun} has over {max_size} (option max_size)", code="M215", line=line, offset=offset)


def check_range(option: str, value: int, least: int, most: int) -> None:
    if not least <= value <= most:
        raise OptionError(option, f"{value} is not between {least} and {most}")
