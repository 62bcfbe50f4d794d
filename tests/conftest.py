"""The fixtures of all tests, and settings that keep a run short. The tiers are in support/tiers.py."""

import gc
import os
import signal
import ssl
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from importlib.metadata import EntryPoints, entry_points
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from jinja2 import FileSystemBytecodeCache
from support import forked
from support.paths import CORPORA
from support.servers.activemq import Classic, running_classic
from support.servers.apicurio import running_apicurio
from support.servers.artemis import Artemis, running_artemis
from support.servers.hapi import FhirServer, running_hapi
from support.servers.kafka import Kafka, running_kafka
from support.servers.mosquitto import Mosquitto, running_mosquitto
from support.servers.moto import AwsServer, Moto, running_moto
from support.servers.nginx import Nginx, running_nginx
from support.servers.openas2 import OpenAs2, openas2_in
from support.servers.rabbit import Rabbit
from support.servers.seaweedfs import running_seaweedfs
from support.servers.tls_rabbit import Guarded, guard

from esb.hooks import list_features
from esb.plugin.registry import load_plugins

pytest_plugins = [
    "support.tiers", "support.processor_time", "support.empty_store", "support.installed_wheel",
    "support.parallel", "support.page_choice", "support.store_rules", "support.servers.chromium",
    "support.forked_children", "support.resume",
]  # fmt: skip

MEMORY_FOLDER = "/dev/shm"
MIN_FREE_BYTES = {"quick": 3e9, "slow": 8e9, "server": 8e9, "soak": float("inf")}
"""The room that the folder must have for the files of a tier. Else they are on the disk, whose syncs cost time."""

# Property tests are seeded, and neither an example nor its making has a time limit: the machine may be busy.
# `--hypothesis-profile default` tries other examples with each run.
settings.register_profile("seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("seeded")
# Else Hypothesis parses all imported modules for constants, and its examples depend on the tests that ran before.
providers.is_local_module_file = lambda path: False


def pytest_configure(config: pytest.Config) -> None:
    os.environ.setdefault("ESB_CORPORA", str(CORPORA))
    # A shell starts a background job with SIGINT ignored. The commands that tests end by Ctrl-C would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    # With one scheduler, small limits and the system's allocator RabbitMQ starts with a third less processor time.
    erlang = (
        "+S 1:1 +SDcpu 1:1 +SDio 2 +sbwt none +sbwtdcpu none +sbwtdio none +P 65536 +Q 8192 +t 262144 +stbt u +Mea min"
    )
    os.environ["RABBITMQ_SERVER_START_ARGS"] = os.environ["RABBITMQ_CTL_ERL_ARGS"] = erlang
    # The file of all authorities takes 0.1 s to read, for each TLS context, and aiohttp makes two when it is imported.
    # OpenSSL finds the same authorities in their folder when it needs one.
    if ssl.get_default_verify_paths().capath:
        os.environ["SSL_CERT_FILE"] = os.devnull
    needed = max(MIN_FREE_BYTES[tier] for tier in config.getoption("--tier") or MIN_FREE_BYTES)
    if "TMPDIR" not in os.environ and has_room_for_tests(MEMORY_FOLDER, needed):
        os.environ["TMPDIR"] = tempfile.tempdir = MEMORY_FOLDER


def has_room_for_tests(folder: str, needed: float) -> bool:
    """In a container the folder is usually small, and its programs cannot be run."""
    if not os.access(folder, os.W_OK):
        return False
    found = os.statvfs(folder)
    return found.f_bavail * found.f_frsize > needed and not found.f_flag & os.ST_NOEXEC


def pytest_collection() -> None:
    """Nearly all objects of the collection stay to the end of the run."""
    gc.disable()


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not CORPORA.is_dir():
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("corpus")])
        items[:] = [item for item in items if not item.get_closest_marker("corpus")]


def pytest_collection_finish(session: pytest.Session) -> None:
    """A garbage collection through all modules and tests would hold the event loop of some test for a second. With
    Python's own thresholds, the collector takes a tenth of the time of the tests."""
    if session.config.getoption("--processes"):
        forked.bin_folder()  # one fork server for all of them
    gc.freeze()
    gc.set_threshold(30_000, 5, 10)
    gc.enable()


@pytest.fixture(scope="module", autouse=True)
def earlier_objects_frozen() -> None:
    """Later collections skip the modules and caches that earlier files have left."""
    gc.collect()
    gc.freeze()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if not CORPORA.is_dir():
        terminalreporter.line(f"the tests of public files are left out: {CORPORA} does not exist (set ESB_CORPORA)")


@pytest.fixture(scope="session", autouse=True)
def entry_points_read_once() -> Iterator[None]:
    """Each load of the plugins would read the metadata of all installed packages. They are read again only for another
    `sys.path`."""

    @cache
    def read(group: str, path: tuple[str, ...]) -> EntryPoints:
        return entry_points(group=group)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("esb.plugin.registry.entry_points", lambda group: read(group, tuple(sys.path)))
        load_plugins()  # declares the rules of the shipped formats, also for tests without a configuration
        yield


@pytest.fixture(scope="session", autouse=True)
def templates_compiled_once(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Each process of a run would take seconds to compile the templates of the page."""
    if "page" not in list_features():
        return
    from esb.features.page import rendering

    folder = tmp_path_factory.getbasetemp() / "compiled-templates"
    folder.mkdir(exist_ok=True)
    rendering._environment().bytecode_cache = FileSystemBytecodeCache(str(folder))


@pytest.fixture(scope="session")
def moto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Moto]:
    """SQS, EventBridge and S3. Each test makes its own queues and buckets."""
    with running_moto(tmp_path_factory.mktemp("moto")) as server:
        yield server


@pytest.fixture(scope="session")
def seaweedfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AwsServer]:
    """S3. Each test makes its own bucket."""
    with running_seaweedfs(tmp_path_factory.mktemp("seaweedfs")) as server:
        yield server


@pytest.fixture(scope="session")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    """The RabbitMQ of `broker`, with its port that demands TLS with a client certificate."""
    with guard(tmp_path_factory.mktemp("broker")) as found:
        yield found


@pytest.fixture(scope="module")
def broker(guarded: Guarded) -> Iterator[Rabbit]:
    """The RabbitMQ of this pytest process. A test that kills or stops it starts it again."""
    yield guarded.node
    guarded.node.delete_queues()  # an idle quorum queue costs processor time for the rest of the run


@pytest.fixture(scope="session")
def apicurio() -> Iterator[str]:
    """The URL of a schema registry."""
    with running_apicurio() as url:
        yield url


@pytest.fixture(scope="session")
def hapi() -> Iterator[FhirServer]:
    with running_hapi() as server:
        yield server


@pytest.fixture
def openas2(tmp_path: Path) -> Iterator[OpenAs2]:
    with openas2_in(tmp_path / "openas2") as server:
        yield server


@pytest.fixture(scope="session")
def activemq(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Classic]:
    """The ActiveMQ Classic of this pytest process."""
    with running_classic(tmp_path_factory.mktemp("activemq")) as server:
        yield server


@pytest.fixture(scope="session")
def artemis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Artemis]:
    """The Artemis of this pytest process. A test that kills it starts it again."""
    with running_artemis(tmp_path_factory.mktemp("artemis")) as server:
        yield server


@pytest.fixture(scope="session")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kafka]:
    """The Kafka of this pytest process. A test that stops it starts it again."""
    with running_kafka(tmp_path_factory.mktemp("kafka")) as server:
        yield server


@pytest.fixture
def mosquitto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Mosquitto]:
    """An MQTT broker of this test alone."""
    with running_mosquitto(tmp_path_factory.mktemp("mosquitto")) as server:
        yield server


@pytest.fixture
def nginx(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nginx]:
    """A web server of this test alone."""
    with running_nginx(tmp_path_factory.mktemp("nginx")) as server:
        yield server


@pytest.fixture(scope="session")
def corpora() -> Path:
    """The folder of other people's test files."""
    return CORPORA
