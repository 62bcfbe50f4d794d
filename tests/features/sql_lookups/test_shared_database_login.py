"""Lookups, sources and targets share the state of their login to PostgreSQL (R17)."""

from pathlib import Path

import pytest
from support.servers.databases import postgresql_server
from support.shared_login import NAMES, paused, running, send
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.status import read_status
from esb.cli.monitoring.status_problems import list_problems

pytestmark = pytest.mark.postgres


def write_config(folder: Path, port: int) -> Path:
    text = (
        'esb = 2\ndefaults.owner = "it@example.org"\nsecrets.erp = "file:password"\n'
        'retry.patient.transient.first = "10ms"\n'
        f'connection.erp = {{ sql = "postgresql://guest@127.0.0.1:{port}/postgres", password = "secret:erp" }}\n'
    )
    for name in NAMES:
        text += f'target.{name} = {{ connection = "erp", table = "{name}" }}\n'
        text += f'route.{name} = {{ from = {{ memory = "{name}" }}, do = [{{ read = "json" }}], to = ["{name}"] }}\n'
    for name in "abcd":
        text += f'lookup.{name} = {{ connection = "erp", sql = "SELECT 1 AS k, 2 AS v", key = "k", every = "1s" }}\n'
    (folder / "routes.toml").write_text(text)
    return folder / "routes.toml"


async def test_a_wrong_password_pauses_all_uses_and_a_missing_right_only_its_own(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("the-old-one")
    with postgresql_server() as server:
        tables = "".join(f"CREATE TABLE {name} (id int);" for name in NAMES)
        server.run(f"{tables} CREATE USER guest PASSWORD 'the-new-one'; GRANT ALL ON t9 TO guest;")
        async with running(write_config(tmp_path, server.port)) as bus:
            await until(lambda: paused(bus) == NAMES)
            (tmp_path / "password").write_text("the-new-one")
            await bus.maintenance.run_once()
            await until(lambda: len(bus.config.lookups) == 4)
            await send(bus, *NAMES[:9])
            await until(lambda: paused(bus) == NAMES[:9])
            await send(bus, "t9")
            await until(lambda: server.run("SELECT count(*) FROM t9") == ["1"])


async def test_a_wrong_password_is_one_problem_for_busy_and_idle_uses(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("the-old-one")
    with postgresql_server() as server:
        path = write_config(tmp_path, server.port)
        source = 'route.rows = { from = { connection = "erp", table = "t0", growing = "id" }, to = ["t1"] }\n'
        path.write_text(path.read_text() + source)
        async with running(path) as bus:
            await send(bus, "t0")
            await until(lambda: paused(bus) == NAMES)
            await until(lambda: {"lookup.d", "route.rows"} <= bus.services.healths.keys())
            status = await read_status(create_control_bus(bus), {})
            assert [line[2:].partition(":")[0] for line in list_problems(status)] == ["Connection erp is down"]
