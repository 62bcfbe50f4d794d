"""The sources of a route keep their rows apart through an upgrade and changes of `from`, with and without workers."""

import asyncio
import json
from pathlib import Path

import pytest
from support.branches import Branches
from support.bus_process import ESB, BusProcess, Peer, typed
from support.releases import unpack_source
from support.waiting import until

from esb.engine.register.naming import read_register

pytestmark = pytest.mark.slow

WITHOUT_REGISTER = "82e84bf9"


def write_routes(branches: Branches, peer: Peer, names: str) -> None:
    target = f'[target.erp]\nhttp = "POST {peer.address}/"\nid_header = "Idempotency-Key"\n'
    (branches.folder / "routes.toml").write_text(f"esb = 2\n{target}{branches.route(names)}")


@pytest.mark.parametrize("workers", [pytest.param("1", marks=pytest.mark.soak), "2"])
async def test_each_row_arrives_once_under_its_own_id(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory, workers: str
) -> None:
    branches = Branches(tmp_path)
    peer = Peer()
    run = ["run", "--workers", workers]
    old_source = {"PYTHONPATH": str(unpack_source(WITHOUT_REGISTER, tmp_path_factory.mktemp("source")))}

    def arrived() -> list[tuple[str, int]]:
        return sorted((row["branch"], row["id"]) for row in map(json.loads, peer.arrivals))

    async def sell(names: str) -> None:
        branches.sell(names)
        await until(lambda: set(arrived()) == set(branches.sold))

    async def shows_last_row() -> bool:
        return "id = 6" in (await typed(tmp_path, "sources"))[1]

    async with peer.serving():
        write_routes(branches, peer, "ab")
        branches.sell("bbbb")
        async with BusProcess(tmp_path, [*ESB, *run], old_source).running() as bus:
            await sell("")
            assert not read_register(tmp_path / "var").sources
            await asyncio.to_thread(bus.stop)
        write_routes(branches, peer, "cba")
        branches.sell("aaac")
        async with BusProcess(tmp_path, [*ESB, *run]).running() as bus:
            await sell("abc")
            write_routes(branches, peer, "b")
            assert (await typed(tmp_path, "apply", "--yes"))[0] == 0
            await sell("b")
            # One worker may deliver the row before the other has saved the position of the source.
            await until(shows_last_row)
            await asyncio.to_thread(bus.stop)
    assert arrived() == sorted(branches.sold)
    assert len(peer.taken) == len(branches.sold)
    assert await shows_last_row()
    assert "sales.1" in (await typed(tmp_path, "sources", "reset", "sales", "--set", "id=2"))[1]


async def test_workers_that_begin_with_the_upgrade_reuse_no_id(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    branches = Branches(tmp_path)
    peer = Peer()
    old_source = {"PYTHONPATH": str(unpack_source(WITHOUT_REGISTER, tmp_path_factory.mktemp("source")))}

    async def sell(name: str, workers: str, environment: dict[str, str]) -> None:
        branches.sell(name)
        async with BusProcess(tmp_path, [*ESB, "run", "--workers", workers], environment).running() as bus:
            await until(lambda: len(set(peer.arrivals)) == len(branches.sold))
            await asyncio.to_thread(bus.stop)

    async with peer.serving():
        write_routes(branches, peer, "ab")
        await sell("b", "1", old_source)
        await sell("a", "2", {})
    assert all(len(set(bodies)) == 1 for bodies in peer.bodies.values())
