"""The last release and today's code go through the same drawn weeks of traffic, faults and repairs. Each difference has a
line in CHANGES. tests/README.md says what to do with a new difference, and at a release."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import pytest
from support.old_programs import OpenRelease, running_releases
from support.operation.comparison import Difference, compare, list_differences
from support.operation.events import Week
from support.operation.jobs import JOBS
from support.releases import LAST_RELEASE

pytestmark = pytest.mark.slow

SEEDS = (1, 3, 4)
SAMPLE = [Week("xml", 0)]
"""CI runs these weeks, and those that CHANGES names."""


@dataclass(frozen=True)
class Change:
    """A kind of difference, which `seen_in` must have. `why` says why the old result was wrong.

    Each fact that only one release has must begin with the pattern `was` or `now`; without the pattern there may be no
    such fact. The other patterns are searched for in the job and in those fields of a `Difference`."""

    why: str
    seen_in: Week
    was: str = "$"
    now: str = "$"
    job: str = ""
    turns: str = ""
    both: str = ""

    def matches(self, found: Difference) -> bool:
        return (
            all(re.match(self.was, fact) for fact in found.was.splitlines())
            and all(re.match(self.now, fact) for fact in found.now.splitlines())
            and all(map(re.search, (self.job, self.turns, self.both), (found.week.job, found.turns, found.both)))
        )


CHANGES = [
    Change(
        "a later failure with a known cause was told only by a reminder",
        Week("xml", 0),
        was=r"alerts: \w+ reminder",
        now=r"alerts: \w+ worsened",
    )
]

BROKEN_BY_0_6 = [
    ("a half-booked order is dropped", Week("booking", 2), "held: quarantine", "caller of .* gets 422"),
    ("a right result is a problem", Week("xml", 0), "status ends with 0", "problems: guess"),
    ("a script that releases stops", Week("xml", 0), "dead release ends with 0", "dead release ends with 1"),
    ("one tenant waits for another", Week("tenants", 1), "got: POST /south", ""),
    ("a discarded row stops the next list", Week("post-rows", 114), "got: POST /stock", "held: parked"),
]
"""Each break with its week, and with a pattern for a fact of each release."""


@pytest.fixture(scope="module")
def open_release(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenRelease]:
    with running_releases(tmp_path_factory.mktemp("releases"), "operation/runner.py") as start:
        yield start


def list_weeks() -> list[object]:
    sample = [*SAMPLE, *(change.seen_in for change in CHANGES)]
    once_broken = [week for _, week, *_ in BROKEN_BY_0_6]
    weeks = sorted({*sample, *once_broken, *(Week(job, seed) for job in JOBS for seed in SEEDS)})
    return [pytest.param(week, id=str(week), marks=[] if week in sample else [pytest.mark.soak]) for week in weeks]


def list_faults(week: Week, differences: Sequence[Difference], changes: Sequence[Change]) -> list[str]:
    """The differences without a line, and the lines of this week without a difference."""
    unexplained = [found for found in differences if not any(change.matches(found) for change in changes)]
    unseen = [change for change in changes if change.seen_in == week and not any(map(change.matches, differences))]
    return [*map(str, unexplained), *(f"no difference: {change.why}" for change in unseen)]


@pytest.mark.parametrize("week", list_weeks())
@pytest.mark.soak(ci_step=1)
def test_each_difference_has_its_reason_and_each_reason_a_difference(week: Week, open_release: OpenRelease) -> None:
    faults = list_faults(week, compare(open_release(LAST_RELEASE), open_release(None), week), CHANGES)
    assert not faults, "\n".join(faults)


@pytest.mark.parametrize(("week", "was", "now"), [pytest.param(*rest, id=name) for name, *rest in BROKEN_BY_0_6])
def test_the_weeks_find_what_version_0_6_has_broken(week: Week, was: str, now: str, open_release: OpenRelease) -> None:
    differences = compare(open_release("8ab15b27"), open_release("fc5df87e"), week)
    assert any(re.search(was, found.was) and re.search(now, found.now) for found in differences)


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.soak(ci_step=len(JOBS))
def test_a_week_delivers_and_gives_the_same_facts_each_time(job: str, open_release: OpenRelease) -> None:
    first, second = (open_release(None).call("run_week", job, 0) for _ in range(2))
    assert first == second
    assert first[-1]["got"]


@pytest.mark.quick
def test_a_line_needs_a_difference_and_excuses_only_the_facts_that_it_names() -> None:
    week = Week("orders", 0)
    named = Difference(week, "Mon send", "held: dead A", "", "")
    wider = [named._replace(was="held: dead A\ngot: B"), named._replace(now="got: B")]
    changes = [Change("it was outdated", week, was="held: dead")]
    assert list_faults(week, [named], changes) == []
    assert list_faults(week, wider, changes) == [*map(str, wider), "no difference: it was outdated"]


@pytest.mark.quick
def test_a_repeat_is_a_difference_and_the_comparison_goes_on_when_the_messages_agree_again() -> None:
    def facts(got: str, problems: str = "") -> dict[str, list[str]]:
        return {"got": got.split(), "held": [], "problems": problems.split()}

    before = [facts("A"), facts("A B"), facts("A A B"), facts("A A B")]
    after = [facts("A A"), facts("A A", "late"), facts("A A B"), facts("A A B", "red")]
    assert [found.now for found in list_differences(Week("orders", 0), before, after)] == ["got: A", "problems: red"]
