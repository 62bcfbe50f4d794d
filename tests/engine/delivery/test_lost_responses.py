"""What a target that must get no duplicate does after unknown outcomes."""

import pytest
from support.http_peer import Close, answer, peer
from support.small_configs import registry

from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.reentry import Edit, Release, reenter
from esb.engine.store.records import NewBody
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

HEAD = """esb = 2
defaults.owner = "a"
route.r = { from.memory = "r", to = ["api"] }
"""
POST = '[target.api]\nhttp = "POST URL"\n'
PARK = "safe_to_repeat = false\n"
THANKS = answer(200, "<html>Thank you</html>", content_type="text/html")
RECOGNISES = "ok = 'reply.contains(\"Thank you\")'"
CAREFUL = 'retry.patient.unknown.as = "park"\n'


def run(folder, text, there, real=("api",)):
    config = load(write_config(folder, HEAD + text.replace("URL", there.url()), {}), registry())
    return open_config_harness(config, registry(), folder, real=real)


async def states(bus):
    rows = await bus.bus.store.read(lambda db: db.execute("SELECT state FROM delivery ORDER BY id").fetchall())
    return [state for (state,) in rows]


@pytest.mark.parametrize(
    ("text", "first", "parks"),
    [
        (POST + PARK, Close(), True),
        (POST + PARK, answer(502), True),
        (CAREFUL + POST, answer(520), True),
        ("defaults." + PARK + POST, answer(502), True),
        ("defaults.safe_to_repeat = true\n" + POST, answer(502), False),
        (POST + PARK, answer(503), False),
        (POST + PARK, answer(521), False),
        (POST + PARK + 'classes = { 502 = "transient" }', answer(502), False),
        (CAREFUL + POST.replace("POST", "GET"), answer(502), False),
    ],
    ids=["lost", "502", "520", "default", "may repeat", "503", "521", "classes", "read"],
)
@pytest.mark.soak(ci_step=4)
async def test_a_write_that_may_have_been_done_is_parked(tmp_path, text, first, parks):
    async with peer(first) as there, run(tmp_path, text, there) as bus:
        await bus.send("r", b"{}")
        assert await bus.run_until_done(600)
        assert (await states(bus), len(there.seen)) == ((["parked"], 1) if parks else (["delivered"], 2))


@pytest.mark.parametrize(("more", "is_paced"), [(PARK, True), (PARK + 'open_after = "never"', False)])
async def test_an_outage_behind_a_gateway_parks_few_deliveries(tmp_path, more, is_paced):
    async with peer(*[answer(502)] * 20) as there, run(tmp_path, POST + "concurrency = 1\n" + more, there) as bus:
        for _ in range(20):
            await bus.send("r", b"{}")
        await bus.run_until_done(60)
        parked = (await states(bus)).count("parked")
        assert (3 < parked < 10) == is_paced
        there.script.clear()
        assert await bus.run_until_done(60)
        assert await states(bus) == ["parked"] * parked + ["delivered"] * (20 - parked)


async def pause_by_unknown_outcomes(bus):
    for _ in range(3):
        await bus.send("r", b"{}")
        await bus.settled()
    return bus.bus.outbound.lanes["api"].flow


async def test_other_workers_and_the_next_start_learn_the_real_time_of_the_first_probe(tmp_path):
    async with peer(*[answer(502)] * 3) as there, run(tmp_path, POST + PARK, there) as bus:
        flow = await pause_by_unknown_outcomes(bus)
        stored = await bus.bus.store.read(lambda db: db.execute("SELECT until FROM pause").fetchall())
        assert stored == [(flow.next_probe,)]


async def test_a_failed_probe_after_a_restart_does_not_wait_for_the_longest_interval(tmp_path):
    async with peer(*[answer(502)] * 4, answer(200)) as there:
        async with run(tmp_path, POST + PARK, there) as bus:
            await pause_by_unknown_outcomes(bus)
        async with run(tmp_path, POST + PARK, there) as bus:
            for _ in range(2):
                await bus.send("r", b"{}")
            assert await bus.run_until_done(60)
            assert sorted(await states(bus)) == ["delivered", *["parked"] * 4]


async def test_an_expired_delivery_does_not_use_up_a_probe(tmp_path):
    brief = 'route.brief = { from.memory = "brief", do = [{ expire = "100ms" }], to = ["api"] }\n'
    async with peer(*[answer(502)] * 3) as there, run(tmp_path, brief + POST + PARK, there) as bus:
        await pause_by_unknown_outcomes(bus)
        for route in ("brief", "brief", "r"):
            await bus.send(route, b"{}")
        await bus.run_until_done(10)
        assert await states(bus) == ["parked"] * 3 + ["expired", "expired", "delivered"]


async def test_unknown_outcomes_between_successes_pause_nothing(tmp_path):
    async with peer(*[answer(502), answer(502), answer()] * 3) as there, run(tmp_path, POST + PARK, there) as bus:
        for _ in range(9):
            await bus.send("r", b"{}")
            await bus.settled()
        assert await states(bus) == ["parked", "parked", "delivered"] * 3


async def test_a_group_that_parks_goes_on_with_its_other_member(tmp_path):
    group = f'target.b.memory = "b"\n[target.api]\nany_of = ["a", "b"]\n{PARK}' + POST.replace("api", "a")
    async with peer(*[answer(502)] * 6) as there, run(tmp_path, group, there, real=["api", "a"]) as bus:
        for _ in range(8):
            await bus.send("r", b"{}")
            await bus.settled()
        assert ((await states(bus)).count("parked"), len(bus.targets["b"].bodies)) == (3, 5)


@pytest.mark.parametrize(
    ("response", "ok", "is_edited", "is_sent"),
    [
        (THANKS, RECOGNISES, False, False),
        (answer(200, '{"ok": false}', content_type="application/json"), "ok = 'has(reply.ok)'", False, False),
        (answer(200, f"<html>{'.' * 40_000}Thank you</html>"), RECOGNISES, False, False),
        (THANKS, RECOGNISES, True, True),
        (THANKS, "", False, True),
        (THANKS, "ok = '!reply.contains(\"Error\")'", False, True),
        (answer(200, "<html>Back soon</html>", content_type="text/html"), RECOGNISES, False, True),
    ],
    ids=["page", "json", "long page", "edited", "no ok", "ok without evidence", "other page"],
)
async def test_a_release_sends_nothing_if_ok_accepts_the_stored_response(tmp_path, response, ok, is_edited, is_sent):
    text = POST + PARK
    async with peer(answer(204), response, answer(200, "Thank you")) as there:
        async with run(tmp_path, text, there) as bus:
            for _ in range(2):
                await bus.send("r", b"{}")
                await bus.settled()
            assert await states(bus) == ["delivered", "parked"]
            repairs = [Edit(2, NewBody(data=b"[]", size=2)), Release(2)] if is_edited else [Release(2)]
            await bus.bus.store.write(lambda transaction: reenter(transaction, repairs, OperatorAction(what="release")))
        async with run(tmp_path, text + ok, there) as bus:
            assert await bus.run_until_done(60)
            assert (await states(bus), len(there.seen)) == (["delivered"] * 2, 3 if is_sent else 2)
            params = await bus.bus.store.read(lambda db: db.execute("SELECT params FROM delivery").fetchall())
            assert "html" not in str(params)


@pytest.mark.parametrize(("ok", "requests"), [(RECOGNISES, 2), ("", 3)])
async def test_a_release_judges_the_stored_response_of_a_batch(tmp_path, ok, requests):
    text = POST + PARK + 'batch = { count = 2, wait = "1s" }\n'
    async with peer(answer(204), THANKS, answer(204)) as there:
        async with run(tmp_path, text, there) as bus:
            for _ in range(2):
                await bus.send("r", b"{}")
                await bus.send("r", b"{}")
                await bus.advance(2)
            assert await states(bus) == ["delivered", "delivered", "parked", "parked"]
            repairs = [Release(3), Release(4)]
            await bus.bus.store.write(lambda transaction: reenter(transaction, repairs, OperatorAction(what="release")))
        async with run(tmp_path, text + ok, there) as bus:
            assert await bus.run_until_done(60)
            assert (await states(bus), len(there.seen)) == (["delivered"] * 4, requests)
