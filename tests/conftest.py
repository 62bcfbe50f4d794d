"""What every test may use, which tests are left out, and what keeps the whole run short."""

from __future__ import annotations

import gc
import os
import ssl
import sys
from collections import Counter
from collections.abc import Iterator
from functools import cache
from importlib.metadata import EntryPoints, entry_points
from itertools import chain
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from support.paths import CORPORA
from support.servers.rabbit import Rabbit, rabbit
from support.servers.tls_rabbit import Guarded, guard

SLOWEST_FILES = 25
pytest_plugins = ["support.installed_wheel", "support.servers.chromium"]

# Property tests are seeded, and neither an example nor its making has a time limit: the machine may be busy.
# `--hypothesis-profile default` tries other examples with each run.
settings.register_profile("seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("seeded")


def pytest_configure(config: pytest.Config) -> None:
    os.environ.setdefault("ESB_CORPORA", str(CORPORA))
    # The file of all authorities takes 0.1 s to read, for each TLS context, and aiohttp makes two when it is imported.
    # OpenSSL finds the same authorities in their folder when it needs one.
    if ssl.get_default_verify_paths().capath:
        os.environ["SSL_CERT_FILE"] = os.devnull


def pytest_collection() -> None:
    """Nearly all that the collection of the tests makes stays to the end."""
    gc.disable()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Marks the tests that get a RabbitMQ from a fixture. A test that starts its own carries the mark itself."""
    if {"broker", "guarded", "strict"}.intersection(getattr(item, "fixturenames", ())):
        item.add_marker(pytest.mark.rabbitmq)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Corpus tests need the corpora; soak tests need somebody with an evening."""
    chosen = config.getoption("-m") or ""
    left_out = [item for item in items if item.get_closest_marker("soak") and "soak" not in chosen]
    if not CORPORA.is_dir():
        corpus = [item for item in items if item.get_closest_marker("corpus")]
        if corpus:
            print(f"\ncorpora: {CORPORA} is not there, {len(corpus)} corpus tests are left out (set ESB_CORPORA)")
        left_out += corpus
    if left_out:
        config.hook.pytest_deselected(items=left_out)
        gone = set(left_out)
        items[:] = [item for item in items if item not in gone]


def pytest_collection_finish() -> None:
    """A garbage collection through all modules and tests would hold the event loop of some test for a second."""
    gc.collect()
    gc.freeze()
    gc.enable()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Lists the slowest files of a large run, with the time of their fixtures."""
    seconds: Counter[str] = Counter()
    for report in chain.from_iterable(terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            seconds[report.nodeid.partition("::")[0]] += report.duration
    if len(seconds) > SLOWEST_FILES:
        terminalreporter.section(f"slowest {SLOWEST_FILES} of {len(seconds)} files, all {seconds.total():.0f}s")
        for file, spent in seconds.most_common(SLOWEST_FILES):
            terminalreporter.line(f"{spent:6.0f}s {file}")


@pytest.fixture(scope="session", autouse=True)
def entry_points_read_once() -> Iterator[None]:
    """Each load of the plugins would read the metadata of all installed packages. They are read again only for another
    `sys.path`."""

    @cache
    def read(group: str, path: tuple[str, ...]) -> EntryPoints:
        return entry_points(group=group)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("esb.plugin.registry.entry_points", lambda group: read(group, tuple(sys.path)))
        yield


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rabbit]:
    """A RabbitMQ of these tests' own. Who kills or stops it starts it again."""
    with rabbit(tmp_path_factory.mktemp("broker")) as node:
        yield node


@pytest.fixture(scope="session")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    """One more, that takes TLS with a certificate of ours only."""
    with guard(tmp_path_factory.mktemp("guarded")) as found:
        yield found


@pytest.fixture(scope="session")
def corpora() -> Path:
    """The folder of other people's test files."""
    return CORPORA
