"""A pytest plugin that puts each test into one tier, and keeps servers out of the tiers that promise to need none."""

import os
import re
import subprocess
from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

import pytest
from support.servers.catalog import SERVERS

TIERS = {
    "quick": "needs Python alone: `make test`. A test without the mark of another tier is in this one",
    "slow": "needs no server, but starts processes or takes over an eighth of a second: `make test-slow`",
    "server": "needs a server or a system program: `make test-servers`. The mark of any server gives this one",
    "soak": "further cases of what CI tests: `make soak`. With `ci_step=3` on a function, each third case stays in CI",
}
MAX_VARIANTS = 8
"""A function with more cases counts as made from a list. With 0, CI runs all variants."""
COLLECTED = pytest.StashKey[list[pytest.Item]]()
"""The tests of all tiers."""
_SERVER_OF_PROGRAM = {program: name for name, server in SERVERS.items() for program in server.programs}
_SERVER_OF_FIXTURE = {fixture: name for name, server in SERVERS.items() for fixture in server.fixtures}
_running: list[pytest.Item] = []


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="run this tier; without it all but soak")
    parser.addoption("--require-servers", action="store_true", help="a missing server is a failure, not a skip")


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in TIERS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")
    for name, server in SERVERS.items():
        config.addinivalue_line("markers", f"{name}: needs {server.needs}")


def pytest_itemcollected(item: pytest.Item) -> None:
    for fixture in _SERVER_OF_FIXTURE.keys() & getattr(item, "fixturenames", ()):
        item.add_marker(_SERVER_OF_FIXTURE[fixture])
    if servers_of(item):
        item.add_marker("server")


def servers_of(item: pytest.Item) -> list[str]:
    return sorted({mark.name for mark in item.iter_markers()} & SERVERS.keys())


def tier_of(item: pytest.Item) -> str:
    """The most expensive tier whose mark the test has. `quick` takes back the `slow` of its file."""
    marks = {mark.name for mark in item.iter_markers() if "ci_step" not in mark.kwargs}
    if "quick" in marks:
        marks.discard("slow")
    return next((name for name in reversed(TIERS) if name in marks), "quick")


def in_tiers(items: list[pytest.Item], tiers: Collection[str]) -> list[pytest.Item]:
    return [item for item in items if tier_of(item) in tiers]


def function_of(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def mark_repeats(items: list[pytest.Item]) -> None:
    """Moves the cases that CI leaves out into the tier `soak`."""
    cases: defaultdict[str, list[pytest.Item]] = defaultdict(list)
    for item in items:
        if tier_of(item) != "soak":
            cases[function_of(item)].append(item)
    for function_cases in cases.values():
        in_ci = set(choose_cases_for_ci(function_cases))
        for item in function_cases:
            if item not in in_ci:
                item.add_marker("soak")


def choose_cases_for_ci(cases: list[pytest.Item]) -> list[pytest.Item]:
    """Of a few variants that are not quick, CI runs the first with each set of servers. It runs each member of a list.

    The mark `soak(ci_step=3)` chooses the first, the fourth and each further third case instead."""
    if mark := cases[0].get_closest_marker("soak"):
        return cases[:: mark.kwargs["ci_step"]]
    if len(cases) > MAX_VARIANTS:
        return cases
    first_by_servers: dict[tuple[str, ...], pytest.Item] = {}
    for item in cases:
        if tier_of(item) != "quick":
            first_by_servers.setdefault(tuple(servers_of(item)), item)
    return [*in_tiers(cases, ["quick"]), *first_by_servers.values()]


def repeats_failures(config: pytest.Config) -> bool:
    return bool(config.getoption("--last-failed", False) and config.cache.get("cache/lastfailed", {}))


def has_own_choice(config: pytest.Config) -> bool:
    """A run of a named folder, file or page, or of the last failures, has all their cases."""
    has_paths = config.args_source is config.ArgsSource.ARGS
    return bool(has_paths or config.getoption("--page", None) or repeats_failures(config))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not has_own_choice(config):
        mark_repeats(items)
    config.stash[COLLECTED] = list(items)
    tiers = config.getoption("--tier") or TIERS.keys() - {"soak"}
    if "soak" in tiers and repeats_failures(config):
        tiers = TIERS.keys()  # without `mark_repeats`, most cases of the soak are in other tiers
    config.hook.pytest_deselected(items=in_tiers(items, TIERS.keys() - tiers))
    items[:] = in_tiers(items, tiers)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for name in servers_of(item):
        if not SERVERS[name].is_installed() and not (name == "rabbitmq" and "ESB_RABBITMQ_HOME" in os.environ):
            reason = f"needs {SERVERS[name].needs}: make servers NEEDS={name}"
            if item.config.getoption("--require-servers"):
                pytest.fail(reason, pytrace=False)
            pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Fails a test at the start of a server whose mark it lacks, also where the server is installed."""
    start = subprocess.Popen.__init__

    def checked(self: Any, args: Any, *more: Any, **options: Any) -> None:
        check_servers(args)
        start(self, args, *more, **options)

    subprocess.Popen.__init__ = checked
    _running[:] = [item]
    try:
        return (yield)
    finally:
        subprocess.Popen.__init__ = start


def check_servers(command: Any) -> None:
    """Fails the running test when the command starts a server whose mark the test lacks."""
    for item in _running:
        for name in servers_in(command) - set(servers_of(item)):
            pytest.fail(f"this test starts {name}: give it a fixture of that server, or @pytest.mark.{name}")


def servers_in(command: Any) -> set[str]:
    """The servers whose programs a command names, also behind a wrapper such as `setpriv`."""
    words = re.split(r"[\s|;&()]+", command) if isinstance(command, str) else command
    names = [Path(os.fsdecode(word)).name for word in ([words] if isinstance(words, os.PathLike) else words)]
    return {_SERVER_OF_PROGRAM[name] for name in names if name in _SERVER_OF_PROGRAM}
