"""A value that a line of a field list applies to, and a finding about it that an acknowledgement can put into codes."""

from typing import Any, Literal, NamedTuple

from esb.errors import Problem

Breach = Literal["missing", "unexpected", "type", "date", "time", "parts", "code", "range", "pattern", "short", "long",
    "few", "many", "rule"]  # fmt: skip


class SegmentPlace(NamedTuple):
    """A place in a message of segments, as in EDI. The numbers count from 1, and 0 stands for none.

    The header of the message is segment 1. A missing segment has the number of the segment before it. If that is not
    known, `is_exact` is false, and the number is that of the segment that begins its loop or message.
    """

    tag: str
    segment: int
    element: int = 0
    component: int = 0
    repetition: int = 0
    is_exact: bool = True


class FoundValue(NamedTuple):
    """A value that was found in a body, with its path. `value` is None when it is missing. `choice` is the item
    selector that has matched no item. `position` is set by a format with paths of its own.
    """

    path: tuple[str | int, ...]
    value: Any
    choice: str = ""
    position: SegmentPlace | None = None


class SegmentProblem(Problem, frozen=True, kw_only=True):
    """A finding of a field list at a `position` in a message of segments. `breach` is the kind of fault."""

    position: SegmentPlace
    breach: Breach
