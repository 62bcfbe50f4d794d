"""A request that only reads has the record of a stored message, and all features find it."""

import asyncio
import itertools
import shutil
from functools import partial
from uuid import uuid4

import msgspec
import pytest
from support.nodes import node
from support.ports import free_port
from support.reading_shop import (
    ABOUT,
    FOUND,
    HEAD,
    ROUTES,
    open_shop,
    send,
    store_reads_first,
)
from support.subject_bus import call
from support.waiting import until

from esb import Incoming, Rejected, Reply, Unavailable
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.admin.store import message_queries
from esb.engine.store.journeys import read_journey
from esb.engine.store.staged.unfinished_work import expire_unfinished
from esb.engine.unstored.responder import Responder
from esb.features.canary.control import start_configured
from esb.features.canary.slot import CanarySlot
from esb.testing.harness import open_harness

TARGET_KEYS = {"dead letters": 'dead_letters = "route:behind"'}
FAULTS = {
    "refused": [Rejected('"A1" of anna@example.org is unknown')],
    "no JSON": [Reply(status=200, body=b"<")],
    "once broken": ["500"],
    "none": [],
    "absent": [Reply(status=404, body=b"")],
    "down": [Unavailable("connection refused", code="D411")],
}

_OF_DELIVERY = "JOIN delivery d ON d.id = x.delivery JOIN message m ON m.id = d.message"
_NAME = "m.route, m.made, m.accepted_at > 0, (SELECT uid FROM message WHERE id = coalesce(m.root, m.id))"
RECORDS = {
    "message": f"""SELECT {_NAME}, (SELECT route FROM message WHERE id = m.parent), m.part, m.caller, m.stage, m.state,
    m.reason, m.cause, m.open, m.fingerprint, m.headers, m.source, m.keys, m.trace, b.data, b.media, b.sha256
    FROM message m JOIN body b ON b.id = m.body""",
    "delivery": f"""SELECT {_NAME}, d.target, d.nr, d.state, d.attempts, d.maybe_sent, d.error, d.cause, d.note,
    d.fingerprint, d.order_key, d.params, d.size, d.ended_at > 0, b.data
    FROM delivery d JOIN message m ON m.id = d.message JOIN body b ON b.id = d.body""",
    "attempt": f"SELECT {_NAME}, d.target, x.n, x.class, x.code, x.place, x.params FROM attempt x {_OF_DELIVERY}",
    "sent": f"SELECT {_NAME}, d.target, x.route, x.delivered_at > 0, x.body = d.body, x.record FROM sent x {_OF_DELIVERY}",
    "answer": f"""SELECT {_NAME}, x.step, x.target, x.about, x.data, x.nr, x.kept
    FROM answer x JOIN message m ON m.id = x.message""",
    "keyed": f"SELECT {_NAME}, x.name, x.value FROM keyed x JOIN message m ON m.id = x.message",
    "heard": "SELECT pair, old, target, answer FROM heard",
    "account": "SELECT book, name, entry, sum(n) FROM account GROUP BY 1, 2, 3 HAVING sum(n)",
}
"""What traces, searches, comparisons and the accounting read, without row numbers and times."""


def read_records(db):
    records = {name: list(map(list, db.execute(query))) for name, query in RECORDS.items()}
    for cells in records["sent"]:
        cells[-1] = msgspec.msgpack.decode(cells[-1])[1:]
    return {name: sorted(rows, key=repr) for name, rows in records.items()}


def script(harness, fault):
    for name, faults in (("price", FAULTS[fault]), ("spare", [])):
        harness.targets[name].forget()
        harness.targets[name].answer(*faults, FOUND)


async def list_results(harness):
    """The records, and the counts for the metrics. Only a read counts its failure as a refusal."""
    await harness.settled()
    counts = harness.bus.parts[TrafficMeter].recent()
    return await harness.bus.store.read(read_records), {key: n for key, n in counts.items() if key[0] != "refused"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "is_encrypted"),
    [("call", True), *((name, False) for name in ROUTES)],
)
@pytest.mark.soak(ci_step=4)
async def test_the_record_is_that_of_a_stored_message_whose_rest_has_expired(tmp_path, monkeypatch, name, is_encrypted):
    def open_numbered(folder):
        uids = (f"00000000-0000-7000-8000-{number:012}" for number in itertools.count())
        monkeypatch.setattr("esb.engine.ingress.preparer.new_uid", lambda now: next(uids))
        monkeypatch.setattr("esb.features.dead_copies.copying.new_uid", lambda now: next(uids))
        return open_shop(tmp_path / folder, ROUTES[name], TARGET_KEYS.get(name, ""), is_encrypted=is_encrypted)

    ends = []
    async with open_numbered("in memory") as harness:
        for fault in FAULTS:
            script(harness, fault)
            caller = send(harness)
            assert await harness.run_until_done(5, caller)
            ends.append(caller.result())
        saved = await list_results(harness)

    store_reads_first(monkeypatch)
    (tmp_path / "stored/var").mkdir(parents=True)
    shutil.copy(tmp_path / "in memory/var/pseudonyms.key", tmp_path / "stored/var")
    async with open_numbered("stored") as harness:
        for fault, accepted in zip(FAULTS, ends, strict=True):
            script(harness, fault)
            caller = send(harness)
            is_unavailable = accepted.reply.status == 503
            await (harness.advance(0.1) if is_unavailable else harness.run_until_done(5, caller))
            reason = f"{'both' if name == 'shadow' else 'price'} is not available"
            reason = reason if is_unavailable else "its caller has its reply"
            routes = ["price"] if name == "dead letters" else ["price", "behind"]
            await harness.bus.store.write(partial(expire_unfinished, uid=accepted.id, routes=routes, reason=reason))
            harness.bus.pending_replies.resolve(accepted.id, accepted.reply)
            reply = (await caller).reply
            assert (
                reply.status,
                reply.body.replace(b'"quarantined"', b'"expired"').replace(b'"dead"', b'"expired"'),
            ) == (
                accepted.reply.status,
                accepted.reply.body,
            )
        stored = await list_results(harness)
    for table in RECORDS:
        for in_memory, in_store in zip(saved[0][table], stored[0][table], strict=True):
            assert in_memory == in_store, table
    assert saved[1] == stored[1]


async def test_an_erasure_finds_a_request_that_is_under_way(tmp_path, monkeypatch):
    waits = []
    wait_for_begun = Responder.wait_for_begun
    monkeypatch.setattr(Responder, "wait_for_begun", lambda self: waits.append(self) or wait_for_begun(self))
    async with open_shop(tmp_path, ROUTES["call"]) as harness:
        may_answer = asyncio.Event()

        async def answer_late(delivery):
            await may_answer.wait()
            return Reply(status=200, body=b'"marked-4711"')

        harness.targets["price"].answer(answer_late)
        caller = send(harness)
        await until(lambda: harness.bus.outbound.lanes["price"].outcomes.commits.in_flight)
        erasing = asyncio.ensure_future(call(harness, "erase", subject="sku=A1", reason="asked"))
        await until(lambda: erasing.done() or waits)
        may_answer.set()
        assert b"marked-4711" in (await caller).reply.body
        await erasing
    assert not any(b"marked-4711" in file.read_bytes() for file in (tmp_path / "var").rglob("*") if file.is_file())


async def test_a_canary_plans_its_share_of_the_requests_and_compares_all(tmp_path):
    text = HEAD.replace("TARGET", "") + ROUTES["enrich"].replace('"{source.query.sku}"', "{}")
    trial = '[bus]\ncanary = { config = "next.toml", share = "50%", undo_if = [] }'
    files = {"next.toml": text.replace('"{local.p}"', '"{local.p.rows}"')}
    async with open_harness(text.replace("[bus]", trial), files=files, folder=tmp_path) as harness:
        await start_configured(harness.bus)
        harness.targets["price"].answer(*[FOUND] * 30)
        bodies = [(await send(harness)).reply.body for _ in range(30)]
        await harness.settled()
        tried = harness.bus.parts[CanarySlot].trial
        saved = await harness.bus.store.query(message_queries.messages, config_hash=tried.config.hash[:12])
        assert (set(bodies), len(saved)) == ({FOUND.body, b"[7]"}, bodies.count(b"[7]"))
        assert tried.evidence.compared == 30


async def test_the_node_that_keeps_the_limit_of_a_target_sends_the_requests_of_all(broker, tmp_path):
    text = HEAD.replace("TARGET", 'limit = "1000/s"\nretry = "quick"') + ROUTES["target"].replace("3s", "1m")
    text += '\n[retry.quick]\ntransient = { first = "10ms" }'
    text = (
        text.replace("{", "{{")
        .replace("}", "}}")
        .replace('http = "127.0.0.1:8080"', 'name = "{group}"\nhttp = "127.0.0.1:PORT"')
    )
    name = f"g{uuid4().hex[:8]}"
    async with (
        node(tmp_path, broker.url, text.replace("PORT", str(free_port())), name, "a") as first,
        node(tmp_path, broker.url, text.replace("PORT", str(free_port())), name, "b") as second,
    ):
        for each in (first, second):
            await each.is_up()
            each.targets["price"].answer("500", FOUND, FOUND)
        for each in (first, second):
            accepted = await each.bus.inbound.inject("price", Incoming(body=b"", about=ABOUT))
            [delivery] = (await each.bus.store.read(read_journey, accepted.id)).deliveries
            assert (accepted.reply.body, delivery.state, len(delivery.attempt_rows)) == (
                FOUND.body,
                "delivered",
                each is first,
            )
            assert await each.balanced()
        assert sorted(len(each.targets["price"].received) for each in (first, second)) == [0, 3]
