"""The manual leads from the last release to today's version and back, with waiting orders and an edited table.

The unit and the Compose file stay those of the last release, as they do for users who have changed theirs."""

from pathlib import Path

import pytest
from shipping.compose import Compose
from shipping.programs import make_wheelhouse
from shipping.service import ARCHIVE, Service
from shipping.shell import LAST_RELEASE, TODAY, read_commands
from shipping.tables import edit_table

pytestmark = pytest.mark.usefixtures("empty_machine")

SAME_RESULTS = "routing and content stay the same for 1 message"
PROGRAM = "sh -c 'sha256sum /opt/esb/lib/*/site-packages/esb-*.dist-info/RECORD'"
"""Tells the two programs apart. Their version is the same until the next release."""


def test_a_service_is_upgraded_and_taken_back(tmp_path: Path) -> None:
    service = Service(tmp_path)
    make_wheelhouse(LAST_RELEASE, tmp_path)
    service.shell.run(read_commands("install-offline", "python3.15 -m venv /opt/esb\n", LAST_RELEASE))
    old_program = service.shell.run(PROGRAM)
    service.create_project()
    service.set_up(LAST_RELEASE)
    edit_table(service.esb, "customers.csv --row 1 to=archive")
    service.esb("pause target archive --why test")
    service.order(1)

    make_wheelhouse(TODAY, tmp_path)
    assert SAME_RESULTS in service.shell.run(read_commands("deployment", "/opt/esb-trial/bin/esb plan"))
    service.shell.run(read_commands("deployment", "mv /opt/esb /opt/esb-previous"))
    assert service.shell.run(PROGRAM) != old_program
    service.wait_for_bus()
    service.esb("resume target archive")
    service.order(2)
    service.wait_for_order(1, ARCHIVE)
    service.wait_for_order(2, ARCHIVE)

    service.shell.run(f"cp {TODAY}/deploy/esb.service /etc/systemd/system/; systemctl daemon-reload")
    service.shell.run("systemctl restart esb")
    service.esb("status --fail-if-any")

    service.shell.run(f"rm {ARCHIVE}/*")
    service.shell.run(read_commands("deployment", "mv /opt/esb-previous /opt/esb"))
    service.shell.run(read_commands("deployment", "mv -T /var/lib/esb").replace("monday", "before-upgrade"))
    assert service.shell.run(PROGRAM) == old_program
    service.wait_for_bus()
    service.esb("resume bus")
    service.esb("resume target archive")
    service.order(3)
    service.wait_for_order(1, ARCHIVE)
    service.wait_for_order(3, ARCHIVE)
    service.esb("account")


def test_containers_are_upgraded_and_taken_back() -> None:
    compose = Compose(LAST_RELEASE)
    compose.set_up()
    old_program = compose.shell.run(f"docker compose exec esb {PROGRAM}")
    edit_table(compose.esb, "orders.csv --row 2 to=ledger")
    compose.shell.run("docker compose kill ledger")
    compose.order("waiting")

    compose.check_out(TODAY)
    compose.shell.run(f"cp {LAST_RELEASE}/docker-compose.yml .")
    assert SAME_RESULTS in compose.shell.run(read_commands("deployment", "esb:previous"))
    compose.shell.run(read_commands("deployment", "cp esb:/bus/var/monday"))
    compose.shell.run(read_commands("deployment", "exec esb esb doctor"))
    assert compose.shell.run(f"docker compose exec esb {PROGRAM}") != old_program
    compose.order("new-version")
    compose.wait_for_order("waiting", "ledger")
    compose.wait_for_order("new-version", "ledger")

    compose.check_out(LAST_RELEASE)
    compose.shell.run("docker tag esb:previous esb:local")
    compose.shell.run(read_commands("deployment", "esb restore monday"))
    assert compose.shell.run(f"docker compose exec esb {PROGRAM}") == old_program
    assert "waiting" not in compose.read_orders("ledger"), "the container is new"
    compose.esb("resume bus")
    compose.order("old-version")
    compose.wait_for_order("waiting", "ledger")
    compose.wait_for_order("old-version", "ledger")
    compose.esb("account")
