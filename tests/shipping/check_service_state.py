"""systemd knows whether the bus is ready, has problems, cannot start, or has refused a change."""

from pathlib import Path

import pytest
from shipping.service import ARCHIVE, OUT, Service
from shipping.shell import replace_in
from support.waiting import block_until

ADMIN_KEY = '[secrets]\nadmin = "credential:admin"'
UNKNOWN_KEY = "[target.wrong]\nnonsense = 1"
START_TIMEOUT_S = 10


def wait_for_status(service: Service, text: str) -> None:
    block_until(lambda: text in service.read_property("StatusText"), text, pause=1)


@pytest.mark.parametrize("workers", [1, 2])
def test_the_start_returns_when_the_bus_accepts_and_the_status_counts_problems(service: Service, workers: int) -> None:
    service.install()
    if workers > 1:
        service.override(f"ExecStart=\nExecStart=/opt/esb/bin/esb run --workers {workers} -f /etc/esb/routes.toml")
    service.shell.run("systemctl start esb")
    service.order(1)
    service.wait_for_order(1)
    wait_for_status(service, "1 route (orders), 0 problems")

    service.shell.run(f"chmod a-w {OUT}")
    service.order(2)
    wait_for_status(service, "1 route (orders), 1 problem")
    assert "1 problem" in service.shell.run("systemctl status esb --lines 0")


def test_a_long_start_is_not_cut_off(service: Service) -> None:
    """A plugin that loads slowly stands in for a long migration."""
    (service.project / "adapters/slow.py").write_text(f"import time\ntime.sleep({START_TIMEOUT_S + 2})\n")
    service.install()
    service.override(f"TimeoutStartSec={START_TIMEOUT_S}")
    service.shell.run("systemctl start esb")
    service.order(1)
    assert service.read_property("NRestarts") == "0"


def test_a_wrong_configuration_fails_the_start_and_the_unit(service: Service) -> None:
    service.configure(UNKNOWN_KEY)
    service.install()
    service.shell.fail("systemctl start esb")
    assert "esb.service" in service.shell.run("systemctl --failed")
    assert service.read_property("NRestarts") == "0"
    assert "E203" in service.read_journal("--priority err")


def test_a_secret_that_comes_late_is_waited_for(service: Service) -> None:
    """By default systemd would give up after five starts."""
    replace_in(service.routes, 'admin = "local"', 'admin_key = "secret:admin"\nadmin = "127.0.0.1:9090"')
    service.configure('[secrets]\nadmin = "file:/srv/esb/share/admin"')
    service.install()
    service.shell.fail("systemctl start esb")
    block_until(lambda: int(service.read_property("NRestarts")) > 5, pause=2)
    assert "esb.service" not in service.shell.run("systemctl --failed")

    service.shell.run("install -D -g esb -m 0640 /etc/esb/secrets/admin /srv/esb/share/admin")
    service.shell.repeat("systemctl is-active esb")
    service.order(1)


@pytest.mark.parametrize("has_admin_key", [False, True])
def test_a_reload_applies_right_files_and_fails_for_wrong_files(service: Service, has_admin_key: bool) -> None:
    if has_admin_key:
        replace_in(service.routes, 'admin = "local"', 'admin_key = "secret:admin"')
        service.configure(ADMIN_KEY)
    service.set_up()
    process = service.read_property("MainPID")
    service.order(1)

    replace_in(service.project / "lookups/customers.csv", "ACME,out", "ACME,archive")
    service.copy_project()
    service.shell.run("systemctl reload esb")
    service.order(2)
    service.wait_for_order(2, ARCHIVE)

    service.configure(UNKNOWN_KEY)
    service.copy_project()
    service.shell.fail("systemctl reload esb")
    assert "E203" in service.read_journal("--priority err --identifier esb")
    service.order(3)
    service.wait_for_order(3, ARCHIVE)
    assert service.read_property("MainPID") == process


def test_sighup_stops_the_bus_and_systemd_starts_it_again(service: Service) -> None:
    service.set_up()
    service.shell.run("systemctl kill --kill-whom main --signal HUP esb")
    block_until(lambda: service.read_property("NRestarts") == "1", pause=1)
    service.shell.repeat("systemctl is-active esb")
    service.order(1)


def test_warnings_have_their_priority_in_the_journal(service: Service) -> None:
    replace_in(service.routes, 'file = "/srv/esb/out"', 'file = "/usr/out"')
    service.set_up()
    service.order(1)
    warnings = block_until(lambda: service.read_journal("--priority warning"), pause=1)
    assert "Read-only file system" in warnings
    assert "is running" not in warnings
    assert "is running" in service.read_journal("--priority info..info")
    assert not Path("/usr/out").exists()
