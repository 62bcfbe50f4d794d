"""Calculates with periods of time, such as the pauses of a target."""

from collections.abc import Sequence

Spans = Sequence[tuple[float, float]]
"""Periods, each with begin and end."""


def intersection(spans: Spans, others: Spans) -> Spans:
    """Returns the periods in which one of `spans` overlaps one of `others`."""
    overlaps = [(max(begin, start), min(end, stop)) for begin, end in spans for start, stop in others]
    return [(begin, end) for begin, end in overlaps if begin < end]


def union(spans: Spans) -> Spans:
    """Merges the periods that overlap."""
    joined: list[tuple[float, float]] = []
    for begin, end in sorted(spans):
        if joined and begin <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(end, joined[-1][1]))
        else:
            joined.append((begin, end))
    return joined


def total_seconds(spans: Spans) -> float:
    """Returns the sum of the lengths of these periods, in seconds."""
    return sum(end - begin for begin, end in spans)
