"""The last release and today's code get the same generated routes, messages and answers. Each difference has a line in
CHANGES. tests/README.md says what to do with a new difference, and at a release."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from random import Random

import pytest
from support import answer_trials, value_trials
from support.old_programs import OpenRelease, running_releases
from support.release_trials import Difference, Series, compare
from support.releases import LAST_RELEASE

pytestmark = pytest.mark.slow

SAMPLE_SEED, SAMPLE_SERIES, SAMPLE_TRIALS = 0, 2, 8
"""CI runs so many series of each generator, and so many trials of each series."""


@dataclass(frozen=True)
class Change:
    """A kind of difference. `why` says why the old result was wrong, or for whom it was right; then `told` is the
    warning or notice that today's code must give at the route. The other fields are patterns for those of a
    `Difference`."""

    why: str
    route: str
    given: str = ""
    was: str = ""
    now: str = ""
    told: str = ""

    def matches(self, found: Difference) -> bool:
        patterns = (self.route, self.given, self.was, self.now)
        return all(
            map(re.search, patterns, (found.route, found.given, found.was, f"{found.now} {found.reason}".strip()))
        )


CHANGES: list[Change] = [
    Change("an error beside its code counted as delivered", route="answer 20[02] error", was="^done"),
    Change("an empty value became a number of zeros", route=r"padLeft\(A", was="^done.*0{8}", now="has no value"),
]

BROKEN_BY_0_5 = [
    Change("a code is taken for thousands", '^comma.*write "json"', r'^"\d{3}\.\d{3}"', "^done", "^quarantined"),
    Change("a name of digits has no order", 'A < "M"', r'^"\d{3}"', "^done", "^quarantined"),
    Change("a number loses its .0", '"No " \\+ A', r"^\d\.0 ", r'No \d\.0"', r'No \d"'),
    Change("`ok` is not asked", "ok reply.code in .*409 known", "record 2", "^done", "^dead"),
    Change("a batch is not halved", "batch whole; answer 403 error", "record 1", "^done", "^dead"),
    Change("other records wait", "PUT URL/items; .*500", "record 3", "^done", "^open"),
]


@pytest.fixture(scope="module")
def open_release(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenRelease]:
    with running_releases(tmp_path_factory.mktemp("releases")) as start:
        yield start


@cache
def generate() -> list[list[Series]]:
    """The series of each generator."""
    generators = (value_trials.list_series, answer_trials.list_series)
    return [list(generator()) for generator in generators]


def list_all_series() -> list[Series]:
    return [series for generated in generate() for series in generated]


def draw_sample() -> Iterator[Series]:
    random = Random(SAMPLE_SEED)
    for generated in generate():
        for series in random.sample(generated, SAMPLE_SERIES):
            yield replace(series, trials=random.sample(series.trials, min(SAMPLE_TRIALS, len(series.trials))))


def list_unexplained(differences: Sequence[Difference], changes: Sequence[Change]) -> list[Difference]:
    """The differences without a line, and those whose warning or notice is missing."""
    return [
        found
        for found in differences
        if not any(change.matches(found) and re.search(change.told, found.told) for change in changes)
    ]


def assert_explained(differences: Sequence[Difference]) -> None:
    unexplained = list_unexplained(differences, CHANGES)
    one_of_each_route = {found.route: found for found in unexplained}.values()
    assert not unexplained, "\n".join(map(str, [f"{len(unexplained)} differences:", *one_of_each_route][:40]))


@pytest.mark.parametrize("is_whole", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["sample", "whole"])
def test_each_difference_has_its_reason_and_each_reason_a_difference(is_whole: bool, open_release: OpenRelease) -> None:
    series = list_all_series() if is_whole else draw_sample()
    differences = list(compare(open_release(LAST_RELEASE), open_release(None), series))
    assert_explained(differences)
    if is_whole:
        assert [change.why for change in CHANGES if not any(map(change.matches, differences))] == []


@pytest.mark.parametrize("change", BROKEN_BY_0_5, ids=lambda change: change.why)
def test_the_generators_find_what_version_0_5_has_broken(change: Change, open_release: OpenRelease) -> None:
    """Only the generated routes that the line names are run, to save time."""
    named = re.compile(change.route)
    chosen = [
        replace(series, trials=[trial for trial in series.trials if named.search(trial.title)])
        for series in list_all_series()
    ]
    differences = list(compare(open_release("fb63c12d"), open_release("8ab15b27"), chosen))
    assert any(map(change.matches, differences))


@pytest.mark.quick
def test_a_line_that_names_a_warning_explains_nothing_without_it() -> None:
    silent = Difference("json; A + B", "1.0 2", "done 1", "done 2", "", "W302 another warning")
    warned = silent._replace(told="W481 a number loses its digits")
    changes = [Change("right for IDs", route="A \\+ B", was="done 1", told="W481 a number")]
    assert list_unexplained([silent, warned, other := warned._replace(was="done 3")], changes) == [silent, other]
