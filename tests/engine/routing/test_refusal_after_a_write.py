"""`reply N` drops a message only if it has changed no other system."""

import asyncio

import pytest

from esb.dry_run.replan import Replanner
from esb.engine.store.staged.open_messages import stored_messages
from esb.plugin.targets import Reply
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults = { owner = "tests@example.org" }
retry.once = { transient = { attempts = 1 } }
[target]
crm = { http = "GET http://127.0.0.1:1/customers" }
erp = { http = "POST http://127.0.0.1:1/orders", ok = 'status in [200, 404]', retry = "once", id_header = "Id" }
bank = { http = "POST http://127.0.0.1:1/payments" }
cancel = { http = "POST http://127.0.0.1:1/cancel" }
wms = { http = "POST http://127.0.0.1:1/picks", do = [{ set = { "body.x" = 'body.absent' } }] }
[route.book]
from = { route = true, reply = "from:erp" }
to = ["erp"]
[route.r]
from = { http = "POST /r", reply = "200 after delivered" }
bad = "reply 422"
do = [{ read = "json" }, STEPS]
to = ["wms"]
"""
ENRICH = '{ enrich = "erp", with = "{body}", into = "body.order" }'
ASK = '{ ask = "erp", missing = "reply 422" }'
LOOP = """{ loop = "erp", into = "body.order", while = 'body.order.id < 5', most = 2 }"""
SAGA = '{ saga = [{ ask = "erp", undo = "cancel" }, { ask = "bank" }] }'
BOOKED = Reply(status=200, body=b'{"id": 7}', media_type="application/json")


async def refuse(steps: str, answers: dict[str, Reply | str]) -> tuple[int, str]:
    """The status for the sender, and the state of its message. The step of `wms` fails if no earlier one does."""
    async with open_harness(CONFIG.replace("STEPS", steps)) as bus:
        for name, answer in {"erp": BOOKED, "crm": BOOKED, **answers}.items():
            bus.targets[name].answer(answer)
        sender = asyncio.ensure_future(bus.send("r", '{"no": 1}'))
        await bus.run_until_done(600, sender)
        query = "SELECT id, state FROM message WHERE route = 'r'"
        store = bus.bus.store
        row, state = await store.query(lambda db: db.execute(query).fetchone())
        (message,) = await store.read(stored_messages, [row], store.bodies.file)
        dry_run = Replanner(bus.bus.config, bus.bus.planners.all(), bus.bus.services.codec, bus.bus.watchdog)
        assert dry_run.plan(message).state == state
        return sender.result().reply.status, state


@pytest.mark.parametrize(
    ("steps", "answers"),
    [
        (ENRICH, {}),
        (ENRICH, {"erp": Reply(status=200, body=b"{", media_type="application/json")}),
        (ENRICH.replace("erp", "route:book"), {}),
        (ENRICH + ', { enrich = "crm", with = "{body.absent}", into = "body.x" }', {}),
        (ASK, {}),
        (ASK, {"erp": "timeout"}),
        ('{ ask = ["crm", "erp"], need = "first", into = "body.x" }', {"erp": "timeout"}),
        (LOOP, {}),
        (LOOP.replace("< 5", "/ 0 < 5"), {}),
        (SAGA, {}),
        (SAGA, {"bank": "422", "cancel": "422"}),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_message_that_may_have_written_is_held(steps: str, answers: dict[str, Reply | str]) -> None:
    assert await refuse(steps, answers) == (502, "quarantined")


@pytest.mark.parametrize(
    ("steps", "answers"),
    [
        (ENRICH.replace("erp", "crm"), {}),
        (ENRICH.replace("into", "only_reads = true, into"), {}),
        (ENRICH.replace("into", "if = 'body.no > 1', into"), {}),
        (ENRICH.replace("{body}", "{body.absent}"), {}),
        (ENRICH, {"erp": Reply(status=404)}),
        (ASK, {"erp": "422"}),
        (SAGA, {"bank": "422"}),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_message_that_has_left_no_change_is_refused(steps: str, answers: dict[str, Reply | str]) -> None:
    assert await refuse(steps, answers) == (422, "dropped")
