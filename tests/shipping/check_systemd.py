"""The service that the deployment page sets up delivers, survives a kill, and can be backed up and restored."""

from pathlib import Path

import pytest
from shipping.service import OUT, Service, order_command
from shipping.shell import LAST_RELEASE, TODAY, read_commands


@pytest.mark.parametrize("source", [TODAY, LAST_RELEASE], ids=["todays-unit", "last-unit"])
def test_a_waiting_order_survives_a_kill_and_the_stop_is_clean(service: Service, source: Path) -> None:
    service.set_up(source)
    service.order(1)
    service.wait_for_order(1)
    service.esb("pause target out --why test")
    service.order(2)

    service.shell.run("systemctl kill --signal KILL esb")
    service.shell.repeat(order_command(3))
    service.esb("resume target out")
    service.wait_for_order(2)
    service.wait_for_order(3)
    assert service.read_property("NRestarts") == "1"
    service.esb("status --fail-if-any")

    service.shell.run("systemctl stop esb")
    assert service.read_property("Result") == "success"
    service.esb("account")


def test_a_nightly_backup_is_restored_with_its_waiting_order(service: Service) -> None:
    service.set_up()
    service.esb("pause target out --why test")
    service.order(1)
    service.shell.run(read_commands("deployment", "enable --now esb-nightly.timer"))
    service.shell.run("systemctl start esb-nightly")
    (backup,) = Path("/var/lib/esb/backups").iterdir()
    service.order(2)

    service.shell.run(read_commands("deployment", "mv -T /var/lib/esb").replace("monday", backup.name))
    assert "503" in service.shell.fail(order_command(3))
    service.esb("resume bus")
    service.esb("resume target out")
    service.order(3)
    service.wait_for_order(1)
    service.wait_for_order(3)
    assert not (OUT / "order-2.json").exists(), "it came after the backup"
    assert (backup / "esb.db").exists()
    service.esb("account")
