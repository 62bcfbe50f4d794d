"""The options `miss` and `default` of the steps that look something up."""

from collections.abc import Collection, Mapping
from typing import Any, Protocol

from esb import Answer, MissingField, OptionError, value_for_missing


class MissOptions(Protocol):
    """The options that say what happens when a step finds nothing. `miss` is an outcome or a value. `default` is always
    a value, even if it looks like an outcome. Without both, a miss is an error, and an empty list is a result.
    """

    @property
    def miss(self) -> Any: ...

    @property
    def default(self) -> Any: ...


def is_empty_miss(options: MissOptions, found: Any) -> bool:
    """Whether a result is an empty list that counts as "not found", because the step says what happens then."""
    return isinstance(found, list) and not found and (options.miss is not None or options.default is not None)


def check_miss(options: MissOptions) -> None:
    if options.default is not None and options.miss not in (None, "error"):
        raise OptionError("default", "miss has no effect if default is set", "remove one of them")


def resolve_miss(options: MissOptions, error: MissingField, columns: Collection[str] = ()) -> Any:
    """Returns the value for a missing result, or raises the error that ends the message. `{ drop = "no" }` is a row
    where `drop` is one of the table's `columns`."""
    if options.default is not None:
        return options.default
    if options.miss is None:
        raise error
    if isinstance(options.miss, Mapping) and any(name in columns for name in options.miss):
        return options.miss
    return value_for_missing(options.miss, error)


def missing_response(text: str, place: str, *answers: Answer) -> MissingField:
    """Returns the error M354 for requests that gave no result. It records whether a target did not respond at all."""
    error = MissingField(text, code="M354", place=place)
    error.is_unanswered = not all(answer.status for answer in answers)
    return error
