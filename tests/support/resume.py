"""A pytest plugin that lets a long run continue after an interruption: `--passed FILE`, and then also `--resume`.

`--last-failed` cannot do this. It knows nothing of a run that was killed, and leaves out the tests that never began."""

from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--passed", type=Path, help="write the name of each test that passes into this file")
    parser.addoption("--resume", action="store_true", help="leave out the tests in the file of --passed")


def pytest_configure(config: pytest.Config) -> None:
    file = config.getoption("--passed")
    if file is None:
        return
    if not (config.getoption("--resume") and file.exists()):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("")
    config.pluginmanager.register(PassedTests(file))


class PassedTests:
    """Leaves out the tests that the file lists, and adds each test that has passed with its setup and teardown."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._earlier = set(file.read_text().splitlines())
        self._left_out: list[pytest.Item] = []
        self._not_passed: set[str] = set()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        self._left_out = [item for item in items if item.nodeid in self._earlier]
        config.hook.pytest_deselected(items=self._left_out)
        items[:] = [item for item in items if item.nodeid not in self._earlier]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._not_passed.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._not_passed:
            with self._file.open("a") as file:
                print(report.nodeid, file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._left_out and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._left_out:
            terminalreporter.line(f"{len(self._left_out)} tests are left out, because they have passed before")
