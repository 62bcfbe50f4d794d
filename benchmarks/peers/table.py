"""The figures of all products as one table, and the ratios of esb to the others as a second one."""

import platform
import sqlite3
import statistics
import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Protocol

HEAD = (
    "job", "product", "kept by", "lost", "twice", "messages/s", "CPU a message", "the broker's", "memory",
    "first message", "store a message",
)  # fmt: skip


class Measured(Protocol):
    @property
    def rate(self) -> float: ...

    @property
    def cpu(self) -> float: ...

    @property
    def broker_cpu(self) -> float: ...

    @property
    def memory(self) -> Sequence[float]: ...

    @property
    def first(self) -> float: ...

    @property
    def stored(self) -> float: ...


class Counted(Protocol):
    @property
    def lost(self) -> int: ...

    @property
    def twice(self) -> int: ...

    @property
    def unmarked(self) -> int: ...


@dataclass(frozen=True)
class Result:
    """One product at one job: its figures, a run each, and what SIGKILL did. A product that `is_ours` is held against
    those that are not."""

    job: str
    product: str
    keeps: str
    figures: Sequence[Measured]
    killed: Counted | None
    is_ours: bool = False


def table(results: Sequence[Result]) -> str:
    """Markdown, with medians. Memory is the highest peak of each process."""
    return _markdown(HEAD, map(_row, results))


def ratios(results: Sequence[Result]) -> str:
    """Markdown. Each ratio of two rates is taken within a run."""
    rows = []
    for ours in (result for result in results if result.is_ours):
        for other in (result for result in results if result.job == ours.job and not result.is_ours):
            found = [own.rate / theirs.rate for own, theirs in zip(ours.figures, other.figures, strict=True)]
            spread = f"{min(found):.2f} to {max(found):.2f}"
            rows.append((ours.job, ours.product, f"{statistics.median(found):.2f} of {other.product}", spread))
    return _markdown(("job", "product", "median ratio", "all runs"), rows)


def python_build() -> str:
    """The Python that runs esb. Builds of one version differ in speed."""
    return f"{platform.python_implementation()} {sys.version} in {sys.base_prefix}, SQLite {sqlite3.sqlite_version}"


def _markdown(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def _row(result: Result) -> tuple[str, ...]:
    def median(name: str) -> float:
        return float(statistics.median(getattr(figures, name) for figures in result.figures))

    peaks = zip_longest(*(figures.memory for figures in result.figures), fillvalue=0.0)
    return (
        result.job, result.product, result.keeps, *_after_kills(result.killed),
        f"{median('rate'):,.0f}", f"{median('cpu'):,.0f} us", f"{median('broker_cpu'):,.0f} us",
        f"{' + '.join(f'{max(process):,.0f}' for process in peaks)} MB", f"{median('first'):.1f} s",
        f"{median('stored'):,.0f} B" if median("stored") else "",
    )  # fmt: skip


def _after_kills(killed: Counted | None) -> tuple[str, str]:
    if killed is None:
        return "", ""
    return f"{killed.lost:,}", f"{killed.twice:,}" + (
        f" ({killed.unmarked:,} under new ids)" if killed.unmarked else ""
    )
