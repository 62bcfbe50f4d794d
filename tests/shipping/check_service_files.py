"""The service and its users mean the same files, under today's unit and under that of the last release."""

import re
from pathlib import Path

import pytest
from shipping.service import OUT, Service, command
from shipping.shell import LAST_RELEASE, TODAY, replace_in
from shipping.signing import SEND_PAYMENT, format_signing_route, make_private_key

with_both_units = pytest.mark.parametrize("source", [TODAY, LAST_RELEASE], ids=["todays-unit", "last-unit"])


@with_both_units
def test_a_backup_and_a_target_in_the_private_tmp_are_reported(service: Service, source: Path) -> None:
    service.set_up(source)
    service.shell.run("install -d -o esb /var/tmp/esb-export")
    for folder in ("/tmp", "/var/tmp"):
        assert "S588" in service.shell.fail(command(f"backup {folder}/esb-backup"))
    service.esb("backup /var/lib/esb/backups/monday")
    service.esb("status --fail-if-any")

    replace_in(service.routes, str(OUT), "/var/tmp/esb-export")
    service.copy_project()
    service.esb("apply --yes")
    status = service.shell.fail(command("status --fail-if-any"))
    assert "/var/tmp/esb-export" in status
    assert "S588" in status


@with_both_units
def test_new_subfolders_get_their_mode_and_keep_their_group(service: Service, source: Path) -> None:
    replace_in(service.routes, "name = 'order-", 'mode = "640"\nname = \'{body.Order.Customer}/new/order-')
    service.set_up(source)
    service.order(1)
    service.wait_for_order(1, OUT / "ACME/new")
    modes = service.shell.run(f"cd {OUT}; stat --format '%a %G' ACME ACME/new ACME/new/order-1.json")
    assert modes.splitlines() == ["2750 esb-files", "2750 esb-files", "640 esb-files"]
    assert service.read_journal("--priority warning") == ""


def test_a_plan_warns_of_a_secret_until_it_is_copied_as_the_page_says(service: Service) -> None:
    service.set_up()
    (service.project / "secrets").mkdir(exist_ok=True)
    make_private_key(service.shell, "shop/secrets/erp")
    service.configure(format_signing_route("file:secrets/erp", "/srv/esb/bank"))
    service.copy_project()
    plan_as_root = "/opt/esb/bin/esb plan -f /etc/esb/routes.toml"
    assert "No such file" in service.shell.run(plan_as_root)
    service.shell.run("install -m 0600 shop/secrets/erp /etc/esb/secrets/")
    assert "Permission denied" in service.shell.run(plan_as_root)

    (copy_secret,) = re.findall(r"`(install .*?secrets/erp.*?)`", (TODAY / "docs/tasks/deployment.md").read_text())
    service.shell.run(copy_secret)
    assert "secrets/erp" not in service.shell.run(plan_as_root)
    service.shell.run("systemctl reload esb")
    service.shell.run(SEND_PAYMENT)
    service.shell.repeat("test -s /srv/esb/bank/*.pgp")
    service.esb("status --fail-if-any")
    service.esb("doctor")
