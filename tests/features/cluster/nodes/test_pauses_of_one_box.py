"""A pause of a bus that ran alone holds in the group that it joins (R27)."""

from pathlib import Path
from uuid import uuid4

from support.encryption import encrypting
from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.engine.store.pause_table import past_pauses
from esb.features.cluster.nodes.pause_notices import read_operator_pauses

CONFIG = PLAIN + '[connection.share]\nfile = "share"\n[target.copy]\nconnection = "share"\n'


def reason(running: Node) -> str:
    pause = running.bus.outbound.lanes["erp"].flow.pause
    return "" if pause is None else pause.reason


async def test_a_second_node_starts_with_the_pauses_of_the_first_r27(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    async with node(tmp_path, "embedded", CONFIG, group) as alone:
        for scope, name in (("target", "erp"), ("route", "orders"), ("connection", "share")):
            await alone.bus.pauses.pause(scope, name, "stocktaking", by="ada")
    async with node(tmp_path, broker.url, CONFIG, group) as one:
        await one.is_up()
        async with node(tmp_path, broker.url, CONFIG, group, "b") as two:
            assert reason(two) == "stocktaking"
            assert [state.paused for state in two.bus.inbound.sources] == ["stocktaking"]
            assert two.bus.pauses.find_paused_connection("target", "copy") == "share"
            await two.bus.pauses.resume("target", "erp", by="bob")
            await until(lambda: not reason(one))


async def test_the_time_of_a_pause_is_found_in_an_encrypted_journal(tmp_path: Path) -> None:
    async with node(tmp_path, "embedded", encrypting(PLAIN, tmp_path / "a"), "g") as alone:
        before = alone.bus.clock.now()
        await alone.bus.pauses.pause("route", "orders", "stocktaking", by="ada")
        [notice] = (await alone.bus.store.query(read_operator_pauses)).values()
        assert notice.at >= before


async def test_a_later_resume_in_the_group_ends_the_pause_r27(broker: Rabbit, tmp_path: Path) -> None:
    group = f"g{uuid4().hex[:8]}"
    async with node(tmp_path, "embedded", PLAIN, group) as alone:
        await alone.bus.pauses.pause("target", "erp", "long ago", by="ada")
    async with node(tmp_path, broker.url, PLAIN, group, "b") as two:
        await two.bus.pauses.resume("target", "erp", by="bob")
        async with node(tmp_path, broker.url, PLAIN, group) as one:
            await until(lambda: not reason(one))
            assert not reason(two)


async def test_the_past_pauses_of_a_connection_are_found_in_an_encrypted_journal(tmp_path: Path) -> None:
    async with node(tmp_path, "embedded", encrypting(CONFIG, tmp_path / "a"), "g") as alone:
        await alone.bus.pauses.pause("connection", "share", "stocktaking", by="ada")
        await alone.bus.pauses.resume("connection", "share", by="ada")
        assert list(await alone.bus.store.query(past_pauses, scope="connection")) == ["share"]
