"""The rules of a store's mark, its counts and its encryption (R29)."""

import asyncio
import os
from pathlib import Path

import pytest
from support.nodes import BEGIN, node
from support.store_builders import opened
from support.waiting import until

from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.features.cluster.losses import describe_loss
from esb.features.cluster.nodes.store_mark import StoreMark
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import Server
from esb.features.cluster.rabbitmq.topology import Topology
from esb.features.cluster.store.marks import StoreVersion, judge_at_start, judge_later, with_counts
from esb.keys import Key, Keys
from esb.message.cipher import KeyedCipher

GROUPS = (
    BEGIN
    + """
[target.erp]
memory = "erp"
[route.lines]
from = {{ memory = "lines" }}
do = [{{ read = "json" }}, {{ gather = "{{body.order}}", until = {{ count = "9", max_age = "1h" }} }}]
to = ["erp"]
[route.later]
from = {{ memory = "later" }}
do = [{{ delay = "1h" }}]
to = ["erp"]
"""
)


def mark(number: int, run: str = "own", generation: int = 1) -> StoreVersion:
    return StoreVersion(1, number, run, 0.0, generation)


@pytest.mark.parametrize(
    ("saved", "found", "generation", "verdict"),
    [
        (None, None, 1, "sound"),
        (None, None, 9, "sound"),
        (mark(5), None, 1, "sound"),
        (mark(5), mark(4), 1, "sound"),
        (mark(5), mark(5), 1, "sound"),
        (mark(5), mark(6), 1, "old"),
        (None, mark(1), 1, "old"),
        (mark(5), mark(6), 9, "restored"),
        (mark(5), None, 9, "restored"),
        (mark(5, generation=9), mark(6, generation=9), 9, "old"),
        (mark(5), mark(6, generation=9), 1, "old"),
    ],
)
def test_the_first_connection_judges_the_store(
    saved: StoreVersion, found: StoreVersion, generation: int, verdict: str
) -> None:
    assert judge_at_start(saved, found, generation) == verdict


@pytest.mark.parametrize(
    ("found", "verdict"),
    [(None, "sound"), (mark(6), "sound"), (mark(5, "other"), "sound"), (mark(6, "other"), "replaced"), (mark(7), "replaced")],
)  # fmt: skip
def test_a_later_connection_finds_a_standby_or_a_clone(found: StoreVersion, verdict: str) -> None:
    assert judge_later(mark(6), 5, found) == verdict


@pytest.mark.damages_store
async def test_a_mark_counts_groups_parked_deliveries_unplanned_messages_and_the_journal(tmp_path: Path) -> None:
    async with node(tmp_path, "embedded", GROUPS, "plant") as one:
        store = one.bus.store
        for order in (1, 1, 2):
            await one.send(f'{{"order": {order}}}', "lines")
        for _ in range(5):
            await one.send("{}", "later")
        await until(lambda: store.query(lambda db: db.execute("SELECT sum(held) = 3 FROM state").fetchone()[0]))

        def hold_and_count(transaction) -> StoreVersion:
            transaction.db.execute("UPDATE delivery SET state = 'parked' WHERE id = (SELECT min(id) FROM delivery)")
            transaction.db.execute("UPDATE message SET stage = 'key' WHERE id = (SELECT max(id) FROM message)")
            transaction.db.execute("DELETE FROM action")
            log_action(transaction, OperatorAction(what="pause"), "target erp")
            return with_counts(transaction.db, mark(1))

        assert describe_loss("id", "one", await store.write(hold_and_count))["summary"] == (
            "4 waiting for erp, 1 parked for erp, 1 not split or planned to the end in later,"
            " 3 in open groups of lines; 1 record in its audit log"
        )


class OneRecord:
    has_node_lock = True
    record: bytes | None = None

    async def read_mark(self, node: str) -> bytes | None:
        return self.record

    async def publish_mark(self, body: bytes) -> None:
        self.record = body


@pytest.mark.damages_store
async def test_an_encrypted_mark_shows_only_its_number_to_a_node_without_the_key(tmp_path: Path) -> None:
    broker = OneRecord()
    async with opened(tmp_path / "a") as store, opened(tmp_path / "b") as other:
        store.cipher = KeyedCipher(Keys((Key("0badcafe", os.urandom(32)),)))
        await store.write(lambda tx: tx.db.execute("INSERT INTO waiting VALUES ('laboratory', 2, 0)").rowcount)
        own = StoreMark(store, broker, None)
        await own.check()
        await own.write()
        await own.write()
        assert b"laboratory" not in broker.record
        assert (await own.read(store.node)).counts[0].name == "laboratory"
        outline = await StoreMark(other, broker, None).read(store.node)
        assert outline.number == 1, "an idle store writes no second mark"
        assert describe_loss("id", "one", outline)["summary"] == "not known"


@pytest.mark.parametrize(("heartbeat", "waited", "gives_up"), [(10, 46, True), (60, 200, False), (60, 241, True)])
async def test_a_start_waits_four_heartbeats_for_a_dead_connection(heartbeat: int, waited: int, gives_up: bool) -> None:
    broker = RabbitMQBroker(Server([("127.0.0.1", 1)], heartbeat), Topology("g"), "a", [], lambda *_: None)
    broker._started_at = asyncio.get_running_loop().time() - waited
    assert broker._is_duplicate_too_long() is gives_up
