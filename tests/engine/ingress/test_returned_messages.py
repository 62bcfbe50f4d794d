"""A message without an id that a broker returns keeps its first id, or is held. Equal messages still arrive (R2)."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from types import ModuleType

import pytest
from msgspec import Struct
from support.ordered_routes import admin
from support.waiting import until

import esb
from esb.network import consumer
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
{top}
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.orders]
from = {{ spool = "q" }}
to = ["out"]
{route}
"""
ENCRYPTED = '[secrets]\nstore = "env:STORE_KEY"\n[bus]\nencrypt = "secret:store"'
HELD = "SELECT uid, reason FROM message WHERE state = 'quarantined' AND cause = 'returned' ORDER BY id"


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    queue: str


class Session(esb.BrokerSession):
    """The session of a plugin that only counts returns. An item is `BODY` or `BODY:HEADER`, with `*` if returned."""

    keep = "all"
    can_unsubscribe = True

    def __init__(self):
        self.batches = asyncio.Queue()
        self.acknowledged = []
        self.error = None
        self.unfetched = []
        self.breaks_before_acknowledging = False

    async def fetch(self, limit):
        batch = await self.batches.get()
        if isinstance(batch, Exception):
            raise batch
        return batch

    def to_incoming(self, item):
        if self.breaks_before_acknowledging:
            self.error = esb.Unavailable("the connection is lost")
            self.batches.put_nowait(self.error)
        body, _, header = item.rstrip("*").partition(":")
        return esb.Incoming(body=body.encode(), headers={"order": header}, keep=self.keep)

    def returns_of(self, item):
        return item.count("*")

    async def acknowledge(self, items):
        self.acknowledged += items

    @property
    def lost(self):
        return self.error

    def take_unfetched(self):
        items = self.unfetched
        self.unfetched = []
        return items


class Spool:
    """A broker whose sessions a test scripts."""

    def __init__(self):
        self.sessions = []
        self.arrived = []
        self.held = []

    def connect(self):
        self.sessions.append(Session())
        return nullcontext(self.sessions[-1])

    def as_plugin(self):
        def open_source(options, context):
            return nullcontext(esb.Consumer(context, self.connect, "q"))

        fields = {"options": Options, "main": "queue", "open": open_source, "example": '{ spool = "q" }'}
        module = ModuleType("spool")
        module.esb_sources = esb.hook(lambda: [esb.Component(kind="source", name="spool", about="A queue", **fields)])
        return module

    @asynccontextmanager
    async def bus(self, folder, *, top="", route=""):
        self.sessions.clear()
        text = CONFIG.format(top=top, route=route)
        async with open_harness(text, plugins=[self.as_plugin()], folder=folder, sources=True) as self.harness:
            await until(lambda: self.sessions)
            yield self.harness
            await self.harness.settled()
            self.arrived += self.harness.targets["out"].bodies
            self.held = await self.harness.bus.store.read(lambda db: db.execute(HELD).fetchall())

    async def send(self, words):
        session = self.sessions[-1]
        expected = [*session.acknowledged, *words.split()]
        session.batches.put_nowait(words.split())
        await until(lambda: session.acknowledged == expected)

    async def reconnect(self):
        session = self.sessions[-1]
        session.batches.put_nowait(esb.Unavailable("the connection has ended"))
        await until(lambda: self.sessions[-1] is not session)

    async def play(self, script):
        """`,` separates batches, and `|` is a lost connection."""
        for step in script.replace("|", ",|,").split(","):
            if step == "|":
                await self.reconnect()
            else:
                await self.send(step)

    @property
    def result(self):
        return b" ".join(sorted(self.arrived)).decode(), len(self.held)


@pytest.fixture
def spool(monkeypatch):
    monkeypatch.setattr(consumer, "FIRST_RECONNECT_DELAY_S", 0.0)
    return Spool()


SCRIPTS = {
    "lost acknowledgements": ("a b | a* b* c* d", "a b c d", 2),
    "the run returns in two batches": ("a b c | a* b*, c*", "a b c", 3),
    "a run returns twice": ("a b | a* b* c* | a** b** c**", "a b c", 5),
    "equal messages are published twice": ("a a b, a b | a b", "a a a a b b b", 0),
    "a twin was on its way behind the run": ("a b | a* b* a* b*", "a a b b", 2),
    "twins that were on their way look like a run": ("a b c | b* c*", "a b c", 2),
    "equal bodies have other headers": ("a:1 a:2 | a:3* a:4*", "a a a a", 0),
    "a twin returns in the session of the first": ("a b, a* b*", "a a b b", 0),
    "one message returns alone": ("a b | b*", "a b", 1),
    "one of two twins returns": ("a a b | a* b*", "a a b", 2),
    "both twins return": ("a a b | a* a* b*", "a a b", 3),
    "more return than were stored": ("a | a* a* a*", "a a a", 1),
    "a held message returns": ("a | a* | a**", "a", 2),
}


@pytest.mark.slow
@pytest.mark.parametrize(("script", "arrived", "held"), SCRIPTS.values(), ids=SCRIPTS)
@pytest.mark.soak(ci_step=3)
async def test_a_returned_message_arrives_once_or_is_held_and_a_twin_is_never_dropped(
    spool, tmp_path, script, arrived, held
):
    async with spool.bus(tmp_path):
        await spool.play(script)
    assert spool.result == (arrived, held)


@pytest.mark.slow
async def test_a_message_that_esb_could_not_acknowledge_is_recognised_also_alone_and_among_twins(spool, tmp_path):
    async with spool.bus(tmp_path):
        await spool.send("a")
        spool.sessions[0].breaks_before_acknowledging = True
        spool.sessions[0].batches.put_nowait(["a"])
        await until(lambda: len(spool.sessions) == 2)
        await spool.send("a*")
    assert spool.result == ("a a", 0)


@pytest.mark.slow
async def test_a_stop_stores_the_window_so_that_no_equal_reading_returns(spool, tmp_path):
    async with spool.bus(tmp_path) as harness:
        await spool.send("a a")
        spool.sessions[0].unfetched = ["a", "a", "b"]
        await harness.bus.drain()
        stored = await harness.bus.store.read(lambda db: db.execute("SELECT count(*) FROM message").fetchone()[0])
        assert (stored, spool.sessions[0].acknowledged) == (5, ["a", "a", "a", "a", "b"])


@pytest.mark.slow
async def test_a_held_message_names_the_first_id_and_the_cure(spool, tmp_path):
    async with spool.bus(tmp_path) as harness:
        await spool.play("a b | a* b*")
    first_id = next(taken.id for taken in harness.targets["out"].taken if taken.body == b"a").removesuffix(".out")
    assert spool.result == ("a b", 2)
    assert spool.held[0][1].startswith(
        f"possible duplicate: the broker has returned it, and it equals message {first_id}"
    )
    assert spool.held[0][1].endswith("if the route has once")


@pytest.mark.slow
async def test_one_command_discards_all_held_messages_of_a_crash(spool, tmp_path):
    orders = [f"order{number}" for number in range(100)]
    async with spool.bus(tmp_path) as harness:
        await spool.play(f"{' '.join(orders)} | {'* '.join(orders)}*")
        [group] = (await admin(harness, "/held/{kind}", kind="held"))["groups"]
        assert "discard them all" in group["reason"]
        await admin(harness, "/held/{kind}/discard", kind="held", group=group["group"], reason="published once")
    assert spool.result == (" ".join(sorted(orders)), 0)


@pytest.mark.slow
async def test_the_key_of_the_route_decides_alone(spool, tmp_path):
    async with spool.bus(tmp_path, route='once = "{header.order}"'):
        await spool.play("a:1 | a:1* a:2*")
    assert spool.result == ("a a", 0)


@pytest.mark.slow
async def test_a_returned_message_is_recognised_in_an_encrypted_store(spool, tmp_path, monkeypatch):
    monkeypatch.setenv("STORE_KEY", "0123456789abcdef" * 4)
    async with spool.bus(tmp_path, top=ENCRYPTED):
        await spool.play("a b | b* c*")
    assert spool.result == ("a b c", 1)


@pytest.mark.slow
async def test_a_source_that_only_counts_delivered_messages_stores_those_without_an_id(spool, tmp_path, monkeypatch):
    monkeypatch.setattr(Session, "keep", "undelivered")
    async with spool.bus(tmp_path):
        await spool.play("a b, c d | b* c* d* e*")
    assert spool.result == ("a b c d e", 3)


@pytest.mark.slow
async def test_a_reload_forgets_no_message(spool, tmp_path):
    async with spool.bus(tmp_path) as harness:
        await spool.send("a b")
        await harness.apply_config(CONFIG.format(top="", route="").replace('"q"', '"other"'))
        await until(lambda: len(spool.sessions) == 2)
        await spool.send("a* b* c*")
    assert spool.result == ("a b c", 2)


@pytest.mark.slow
async def test_an_erasure_leaves_no_digest_of_the_message(spool, tmp_path):
    async with spool.bus(tmp_path, route='keys = { order = "{header.order}" }') as harness:
        await spool.send("a:1 b:2")
        await harness.settled()
        await admin(harness, "/subject/erase", subject="order=1")
        marks = await harness.bus.store.read(lambda db: db.execute("SELECT message_row FROM ledger").fetchall())
    assert marks == [(2,)]


@pytest.mark.slow
async def test_a_held_message_that_is_sent_anyway_arrives_under_its_own_id(spool, tmp_path):
    async with spool.bus(tmp_path) as harness:
        await spool.play("a | a*")
        await admin(harness, "/held/{kind}/release", kind="quarantine", all=True)
    assert spool.result == ("a a", 0)
    assert len({taken.id for taken in harness.targets["out"].taken}) == 2


async def test_a_returned_message_that_is_held_holds_up_no_later_one(spool, tmp_path):
    async with spool.bus(tmp_path, route='order_by = "all"'):
        await spool.play("a | a* b, c")
    assert spool.result == ("a b c", 1)
