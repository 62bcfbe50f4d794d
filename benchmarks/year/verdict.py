"""Compares the end of the run with its first tenth, and checks the account of messages."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from benchmarks.year.days import WEEK
from benchmarks.year.samples import JOURNAL, JOURNAL_CONFIGS, Sample

ALLOWED_GROWTH = 0.05
FILLING_DAYS = 3 * WEEK
"""The time in which `retain` and the limits on earlier configurations are reached."""
JUDGED = {
    "memory_mb": "anonymous memory, MB",
    "descriptors": "descriptors",
    "threads": "threads",
    "tasks": "tasks",
    "children": "child processes",
    "files": "files, also temporary ones",
    "store_mb": "store without journal and long records, MB",
    "message_ratio": "processor time for a message, to its sender's",
}
SHOWN = {
    "message_us": "processor time for a message, µs",
    "blocks": "blocks of Python's memory",
    "records_mb": "accounting, IDs and history of edits, MB",
    "journal_mb": "audit journal with its configurations, MB",
    "store_file_mb": "file of the store, MB",
}
KINDS = (
    "nights",
    "backups",
    "lookup refreshes",
    "table edits",
    "previews",
    "applies",
    "rollbacks",
    "canaries",
    "renames",
    "changed secrets",
    "outages",
    "repairs",
    "page sessions",
)


def first_window(days: int) -> range:
    """The indexes of the whole weeks that end with the first tenth. In a short run it is the fourth week."""
    end = max(days // 10, FILLING_DAYS + WEEK)
    weeks = (end - FILLING_DAYS) // WEEK
    return range(end - weeks * WEEK, end)


@dataclass(frozen=True)
class Comparison:
    """The samples at the first tenth, and as many at the end."""

    early: Sequence[Sample]
    late: Sequence[Sample]

    @classmethod
    def of(cls, samples: Sequence[Sample]) -> Comparison:
        window = first_window(len(samples))
        return cls(samples[window.start : window.stop], samples[-len(window) :])

    def medians(self, field: str, name: str) -> tuple[float, float]:
        early = median(getattr(sample, field).get(name, 0) for sample in self.early)
        late = median(getattr(sample, field).get(name, 0) for sample in self.late)
        return early, late

    def list_grown(self) -> list[str]:
        pairs = {label: self.medians("figures", name) for name, label in JUDGED.items()}
        return [label for label, (early, late) in pairs.items() if late > early * (1 + ALLOWED_GROWTH)]

    def describe(self) -> Iterator[str]:
        days = [f"days {samples[0].day} to {samples[-1].day}" for samples in (self.early, self.late)]
        yield f"{'medians':<48}{days[0]:>18}{days[1]:>18}"
        for name, label in (JUDGED | SHOWN).items():
            early, late = self.medians("figures", name)
            growth = f"{late / early - 1:+.1%}" if early else ""
            yield f"{label:<48}{early:>18,.2f}{late:>18,.2f}{growth:>10}{'' if name in JUDGED else '  not judged'}"
        last = self.late[-1].table_bytes
        for name in (JOURNAL, JOURNAL_CONFIGS):
            yield f"share of the store at the end, {name}: {last[name] / sum(last.values()):.0%}"
        yield f"\n{'table':<24}{'rows':>12}{'at the end':>12}{'kB':>12}{'at the end':>12}"
        for table in sorted(self.late[-1].rows):
            sizes = self.medians("table_bytes", JOURNAL if table == "action" else table)
            numbers = [*self.medians("rows", table), *(size / 1000 for size in sizes)]
            yield f"{table:<24}" + "".join(f"{number:>12,.0f}" for number in numbers)
        for task in sorted(self.late[-1].tasks):
            early, late = self.medians("tasks", task)
            if late > early:
                yield f"more tasks of {task}: {early:.0f}, at the end {late:.0f}"


def can_compare(days: int) -> bool:
    return days >= FILLING_DAYS + 2 * WEEK


def list_missing_kinds(counts: Mapping[str, int]) -> list[str]:
    return [kind for kind in KINDS if not counts.get(kind)]
