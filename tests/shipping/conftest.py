"""The fixtures of the checks that run in the booted system. Each starts on a machine without esb."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from shipping.compose import Compose
from shipping.service import Service
from shipping.shell import TODAY, Shell

CLEAR_MACHINE = f"{TODAY}/tests/shipping/clear-machine"


@pytest.fixture(scope="session", autouse=True)
def booted_system() -> None:
    if "ESB_IN_TEST_SYSTEM" not in os.environ:
        pytest.exit("These checks delete users, services and containers. Run them with `make test-shipping`.")


@pytest.fixture
def empty_machine() -> None:
    Shell().run(CLEAR_MACHINE)


@pytest.fixture(scope="module")
def compose() -> Compose:
    """Today's containers, which the checks of a file share, because RabbitMQ starts slowly."""
    Shell().run(CLEAR_MACHINE)
    made = Compose(TODAY)
    made.set_up()
    return made


@pytest.fixture
def service(empty_machine: None, tmp_path: Path) -> Service:
    """Today's program and a project. The service is not yet set up."""
    made = Service(tmp_path)
    made.install_program()
    made.create_project()
    return made


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    """Adds the logs of the buses to the report of a failure."""
    report = yield
    if report.failed and "ESB_IN_TEST_SYSTEM" in os.environ:
        logs = subprocess.getoutput("""
            if [ -e /etc/esb ]; then journalctl --unit esb --lines 40 --no-pager; fi
            docker ps --all --format '{{.Names}}' | xargs --no-run-if-empty --verbose -n 1 docker logs --tail 25
        """)
        report.sections.append(("logs", logs))
    return report
