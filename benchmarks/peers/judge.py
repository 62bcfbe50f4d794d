"""Whether what came out is what had to: every message once, with the same values, in its place and order."""

from collections.abc import Iterable
from dataclasses import dataclass

from jobs import Job


@dataclass(frozen=True)
class Came:
    """One message that came out: where, under which id, and what it was."""

    place: str
    id: str
    body: bytes


@dataclass(frozen=True)
class Verdict:
    """`lost` never came, `twice` came more than once, `unmarked` of these under different ids, so that nobody can tell
    a repeat, `wrong` came with other values or at another place, `overtaken` first came after a later message with
    its key."""

    lost: int
    twice: int
    unmarked: int
    wrong: int
    overtaken: int

    @property
    def equal(self) -> bool:
        return not (self.lost or self.twice or self.wrong or self.overtaken)


def judge(job: Job, owed: Iterable[int], came: Iterable[Came]) -> Verdict:
    """Holds what came against the numbers that are owed. What came without being owed (its sender
    was never told) is no fault, as long as it is right."""
    seen: dict[int, list[str]] = {}
    wrong = 0
    for item in came:
        number, content = _read(job, item.body)
        if number is None or item.place != job.place(number) or content != job.made(number):
            wrong += 1
        else:
            seen.setdefault(number, []).append(item.id)
    return Verdict(
        lost=sum(number not in seen for number in owed),
        twice=sum(len(ids) > 1 for ids in seen.values()),
        unmarked=sum(len(set(ids)) > 1 for ids in seen.values()),
        wrong=wrong,
        overtaken=_count_overtaken(job, seen),
    )


def _read(job: Job, body: bytes) -> tuple[int | None, object]:
    try:
        return job.read(body)
    except ValueError, LookupError, TypeError:
        return None, None


def _count_overtaken(job: Job, arrivals: Iterable[int]) -> int:
    if job.key is None:
        return 0
    highest: dict[int, int] = {}
    count = 0
    for number in arrivals:
        key = job.key(number)
        highest[key] = max(number, highest.get(key, number))
        count += number < highest[key]
    return count
