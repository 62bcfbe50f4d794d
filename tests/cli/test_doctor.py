"""`esb doctor` reports as much as it can without a configuration, a store, workers or the broker."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.ports import free_port

from esb.cli import esb
from esb.clock import SystemClock
from esb.engine.store.opening import open_store
from esb.engine.store.sqlite import machine_needs

CONFIG = """
esb = 2
[bus]
name = "ward"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
[route.orders]
from = { memory = "ward" }
to = ["out"]
"""


def doctor(*words: str) -> tuple[Result, dict[str, str]]:
    """The findings of the doctor, by subject."""
    output = CliRunner().invoke(esb, ["doctor", "--json", *words], prog_name="esb")
    return output, {item["what"]: f"{item['state']}: {item['said']}" for item in json.loads(output.stdout)["findings"]}


def test_without_a_configuration_the_doctor_reports_on_the_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ESB_CONFIG", raising=False)
    _, found = doctor()
    assert {"disk", "file system", "open files", "clock", "SQLite"} <= found.keys()
    assert found["configuration"].startswith("warning: ")
    assert "E103" in found["configuration"] and "esb init" in found["configuration"]
    output, found = doctor("-f", str(tmp_path / "gone.toml"))
    assert (output.exit_code, found["configuration"].startswith("bad: ")) == (1, True), (
        "a table that is named is to be there"
    )


async def made(folder: Path) -> None:
    """A store that a bus has left."""
    async with open_store(folder, clock=SystemClock()):
        pass


def test_the_doctor_checks_the_stores_of_all_workers(tmp_path: Path) -> None:
    for number in (1, 2):
        asyncio.run(made(tmp_path / "var" / "workers" / str(number)))
    (tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "var" / "workers" / "2" / "esb.db").write_bytes(b"no database")
    output, found = doctor("-f", str(tmp_path))
    assert output.exit_code == 1
    assert found["store of worker 1"] == "good: quick_check: ok"
    assert found["accounting of worker 1"] == "good: balanced"
    assert found["store of worker 2"].startswith("bad: ")
    (tmp_path / "routes.toml").write_text(CONFIG.replace("to =", "too ="))
    _, found = doctor("-f", str(tmp_path))
    assert found["configuration"].startswith("bad: ")
    assert "disk" in found


def test_the_doctor_tries_every_host_of_the_broker(tmp_path: Path) -> None:
    port = free_port()
    (tmp_path / "routes.toml").write_text(
        CONFIG.replace('name = "ward"', f'name = "ward"\nhomes = false\nbroker = "amqp://127.0.0.1:{port}"')
    )
    output, found = doctor("-f", str(tmp_path))
    assert output.exit_code == 1
    assert found[f"broker 127.0.0.1:{port}"].startswith("bad: ")


@pytest.mark.parametrize("need", machine_needs.NEEDS, ids=lambda need: need.name)
def test_the_doctor_fails_with_the_words_of_the_start_for_each_need(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, need: machine_needs.Need
) -> None:
    lacks = {
        "SQLite": ("sqlite3.sqlite_version_info", (3, 34, 1)),
        "file system": (f"{machine_needs.__name__}.file_system", lambda folder: "nfs4"),
    }
    monkeypatch.setattr(*lacks[need.name])
    (tmp_path / "routes.toml").write_text(CONFIG)
    output, found = doctor("-f", str(tmp_path / "routes.toml"))
    with pytest.raises(machine_needs.UnfitMachine) as raised:
        asyncio.run(made(tmp_path / "var"))
    assert (output.exit_code, found[need.name]) == (1, f"bad: {raised.value}")
    assert need.cure in found[need.name]


def test_a_store_is_not_judged_by_a_sqlite_that_cannot_read_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG)
    asyncio.run(made(tmp_path / "var"))
    monkeypatch.setattr("sqlite3.sqlite_version_info", (3, 34, 1))
    assert doctor("-f", str(tmp_path / "routes.toml"))[1]["store"].startswith("unchecked: ")
