"""A project folder named `workers` is not the folder of a bus's workers."""

from pathlib import Path

import pytest

from esb.admin.store.data_folder import is_only_store, save_worker_count, worker_folder
from esb.clock import SystemClock
from esb.config.locations import bus_data_folder
from esb.config.pseudonyms import load_key
from esb.engine.store.opening import open_store

MISPLACED = {"tokens/a.json": b"token", "tokens/a.lock": b"", "changed-tables/plants.csv.table": b"rows"}


def project(root: Path, name: str = "var") -> Path:
    data = root / "workers" / name
    data.mkdir(parents=True)
    (data.parent / "routes.toml").touch()
    return data


def write(folder: Path, files: dict[str, bytes]) -> None:
    for name, content in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(content)


@pytest.mark.parametrize("name", ["var", "1", "2026"])
def test_its_files_are_in_its_data_folder_also_with_workers(tmp_path: Path, name: str) -> None:
    data = project(tmp_path, name)
    assert bus_data_folder(data) == data
    assert is_only_store(data)
    save_worker_count(data, 2)
    assert load_key(worker_folder(data, 2)) == load_key(data) == (data / "pseudonyms.key").read_bytes()
    assert [path.name for path in tmp_path.iterdir()] == ["workers"]


async def test_files_that_were_written_beside_the_project_are_found(tmp_path: Path) -> None:
    data = project(tmp_path)
    write(tmp_path, {**MISPLACED, "pseudonyms.key": b"k" * 32, "tokens/of-another-program.json": b"{}"})
    assert load_key(data) == b"k" * 32
    async with open_store(data, clock=SystemClock(), durable=False):
        assert (data / "tokens/a.json").read_bytes() == b"token"
        assert (data / "changed-tables/plants.csv.table").read_bytes() == b"rows"
    assert [path.name for path in tmp_path.glob("tokens/*.json")] == ["of-another-program.json"]


async def test_the_files_of_another_bus_stay_where_they_are(tmp_path: Path) -> None:
    data = project(tmp_path)
    write(tmp_path, {**MISPLACED, "pseudonyms.key": b"k" * 32, "last-good/routes.toml": b""})
    async with open_store(data, clock=SystemClock(), durable=False):
        assert load_key(data) != b"k" * 32
    assert (tmp_path / "tokens/a.json").exists()
