"""A pytest plugin that lists the test files that cost the most processor time, with that of their ended processes."""

import os
from collections import Counter
from collections.abc import Generator
from itertools import chain
from pathlib import Path

import pytest
from support import forked

LISTED_FILES = 25
COST_LOG = os.environ.get("ESB_TEST_COSTS")
"""The file that gets a line for each phase of each test, as soon as it ends."""
_counted = [0.0]


def _used_s() -> float:
    return sum(os.times()[:4]) + forked.processor_time_s()


def pytest_collection_finish() -> None:
    _counted[0] = _used_s()


os.register_at_fork(after_in_child=pytest_collection_finish)  # the times of a fork begin at zero


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    before, _counted[0] = _counted[0], _used_s()
    report.processor_s = _counted[0] - before
    _log_cost(report)
    return report


def _log_cost(report: pytest.TestReport) -> None:
    if COST_LOG:
        with Path(COST_LOG).open("a") as log:
            log.write(
                f"{report.processor_s:.2f}\t{report.duration:.2f}\t{report.when}\t{report.outcome}\t{report.nodeid}\n"
            )


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    processor: Counter[str] = Counter()
    elapsed: Counter[str] = Counter()
    for report in chain.from_iterable(terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            file = report.nodeid.partition("::")[0]
            processor[file] += getattr(report, "processor_s", 0.0)
            elapsed[file] += report.duration
    if len(processor) > LISTED_FILES:
        terminalreporter.section(f"processor and elapsed time: {processor.total():.0f}s in {len(processor)} files")
        for file, spent in processor.most_common(LISTED_FILES):
            terminalreporter.line(f"{spent:6.0f}s {elapsed[file]:6.0f}s {file}")
