"""A condition on a response that does not read `status` never makes a success of an outage or a refusal.

| condition | tested in |
| --- | --- |
| `ok` and `later` of `http` (deliveries, batches, steps, loops, pages) and `soap`; `ok` and `refused` of a login | here |
| `items`, `next` and `cursor` of a poll | here |
| `each` of a batch | `test_batch_results.py` |
| `arrived` and `not_arrived` | `test_questions.py` |
"""

import pytest
from support.api_bus import api_bus
from support.http_peer import answer, peer
from support.logins import opened_target, order, write_login
from support.soap_lab import envelope, http_response, lab
from support.waiting import until

from esb import MaybeSent, Rejected, Throttled, Unauthorized, Unavailable
from esb.config.loader import load_with_problems
from esb.engine.store.journeys import list_deliveries
from esb.expressions import Environment
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

FAILURES = [(302, Rejected), (400, Rejected), (401, Unauthorized), (404, Rejected), (429, Throttled)]
FAILURES += [(500, Unavailable), (503, Throttled), (504, MaybeSent)]
GATEWAY = '{"message": "no upstream", "status": "down"}'
TOKEN = answer(200, '{"token": "token-1"}', content_type="application/json")


def erp(folder, server, login="", target=""):
    keys = f'login = "POST {server.url("/login")}"\nsend = {{ X-Answered = "{{status}}" }}\n{login}'
    return opened_target(write_login(folder, keys, server.url(), target))


@pytest.mark.parametrize(
    ("text", "reads"),
    [
        ("status == 200", True),
        ("reply.all(x, x.code == status)", True),
        ('reply.status != "error"', False),
        ('reply . status != "a status"', False),
        ('reply["status"] != 1 // status', False),
        ("reply.all(status, status != 1)", False),
    ],
)
def test_only_the_variable_counts_as_reading_the_status(text, reads):
    assert Environment().compile(text).reads("status") is reads


@pytest.mark.slow
@pytest.mark.parametrize("ok", ["!has(reply.error)", "!has(reply.errors)", 'reply.status != "bad status"', "true"])
async def test_an_ok_of_the_body_leaves_each_failure_its_class(tmp_path, ok):
    async with peer(TOKEN) as server, erp(tmp_path, server, target=f"ok = '{ok}'") as target:
        server.script.append(answer(200, GATEWAY, content_type="application/json"))
        await target.deliver(order())
        for status, error in FAILURES:
            failure = answer(status, GATEWAY, content_type="application/json")
            server.script = [failure, TOKEN, failure] if status == 401 else [failure]
            with pytest.raises(error):
                await target.deliver(order())
            server.script = [TOKEN, answer(200, GATEWAY, content_type="application/json")][status != 401 :]
            await target.deliver(order())


async def test_an_ok_with_the_status_accepts_a_refusal_and_later_repeats_one(tmp_path):
    keys = "ok = 'status == 409 && reply.known'\nlater = 'reply.locked'"
    script = [answer(409, body, content_type="application/json") for body in ('{"known": true}', '{"locked": true}')]
    async with peer(TOKEN, *script) as server, erp(tmp_path, server, target=keys) as target:
        assert (await target.deliver(order())).reply.status == 409
        with pytest.raises(Unavailable):
            await target.deliver(order())


@pytest.mark.parametrize(
    "keys", ["", "ok = 'status == 200'", "ok = '!has(reply.error)'", """ok = '!reply.contains("error")'"""]
)
async def test_a_web_page_behind_a_302_parks_a_post_whose_ok_would_take_any_page(tmp_path, keys):
    script = TOKEN, answer(302, location="/maintenance"), answer(200, "Back at 6", content_type="text/html")
    async with peer(*script) as server, erp(tmp_path, server, target=f"redirects = true\n{keys}") as target:
        with pytest.raises(MaybeSent, match="a web page") as caught:
            await target.deliver(order())
    assert (caught.value.code, caught.value.is_answered, len(server.seen)) == ("D531", True, 3)


async def test_an_ok_that_recognises_the_result_decides_behind_a_302(tmp_path):
    async with peer(TOKEN) as server, erp(tmp_path, server, target="redirects = true\nok = 'has(reply.nr)'") as target:
        for page in ('{"nr": 17}', GATEWAY):
            server.script += [answer(302, location="/done"), answer(200, page, content_type="application/json")]
        assert (await target.deliver(order())).reply.body == b'{"nr": 17}'
        with pytest.raises(Rejected, match="`ok` is false"):
            await target.deliver(order())


async def test_an_ok_of_a_soap_body_leaves_each_failure_its_class(tmp_path):
    async with lab(tmp_path, ok="!has(reply.Error)") as service:
        for status, error in FAILURES:
            for body in (b"", b"<down/>", envelope()):
                with pytest.raises(error):
                    await service.call(http_response(body, status))


@pytest.mark.parametrize(
    ("ok", "works"), [("!has(body.error)", False), ("status == 302", True), ("header.location == '/home'", True)]
)
async def test_an_ok_of_the_body_does_not_accept_the_redirect_of_a_login(tmp_path, ok, works):
    async with peer(answer(302, location="/home")) as server, erp(tmp_path, server, f'ok = "{ok}"') as target:
        if works:
            await target.deliver(order())
        else:
            with pytest.raises(Unauthorized, match="does not read the status"):
                await target.deliver(order())
    assert len(server.seen) == 1 + works


@pytest.mark.parametrize(("status", "error"), [(429, Throttled), (502, Unavailable), (504, MaybeSent)])
async def test_an_outage_is_no_ended_session_so_the_request_is_not_repeated_at_once(tmp_path, status, error):
    script = TOKEN, answer(status, GATEWAY, content_type="application/json")
    async with peer(*script) as server, erp(tmp_path, server, "refused = '!has(body.result)'") as target:
        with pytest.raises(error):
            await target.deliver(order())
    assert len(server.seen) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("keys", "step"),
    [
        ("batch = { count = 1, each = '!has(reply.errors)' }", ""),
        ("", '{ enrich = "erp", with = "{body}", into = "body.a" }'),
        ("", '{ enrich = "erp", with = "{body}", into = "body.a", items = "body.data", next = "body.next" }'),
        ("", '{ loop = "erp", into = "body.a", while = "has(body.a.busy)", most = 2 }'),
    ],
)
async def test_a_batch_a_step_a_page_and_a_loop_wait_for_the_end_of_an_outage(tmp_path, keys, step):
    async with peer(answer(503, GATEWAY, content_type="application/json", retry_after="600")) as server:
        text = f"""[target.erp]\nhttp = "POST {server.url()}"\nok = '!has(reply.error)'\n{keys}
[target.out]\nmemory = "out"\n[route.r]\nfrom = {{ http = "POST /in" }}\ndo = [{{ read = "json" }}, {step}]
to = ["{"out" if step else "erp"}"]"""
        async with api_bus(tmp_path, text) as bus:
            await bus.post()

            async def attempted():
                return [row for row in await bus.bus.store.query(list_deliveries) if row.attempts]

            await until(attempted)
            assert [(row.target, row.state) for row in await attempted()] == [("erp", "due")]


@pytest.mark.slow
async def test_a_poll_takes_no_outage_for_a_page(tmp_path):
    async with peer(answer(500, '{"data": [1]}', content_type="application/json")) as server:
        source = f'poll = "GET {server.url()}", items = "body.data", next = "body.next"'
        async with api_bus(tmp_path, f'[target.o]\nmemory = "o"\n[route.r]\nfrom = {{ {source} }}\nto = ["o"]') as bus:
            await until(lambda: "answered 500" in repr(bus.bus.services.healths))
            assert not await bus.bus.store.query(list_deliveries)


@pytest.mark.parametrize(
    ("ok", "codes"),
    [
        ("status == 409 || !has(reply.error)", ["W315"]),
        ("status != 400", ["W315"]),
        ("status < 500", ["W315"]),
        ("status in [200, 404] && !has(reply.error)", []),
        ("status == 200 || reply.code == 7", []),
        ("!has(reply.error)", []),
    ],
)
def test_the_check_warns_of_an_ok_that_reads_the_status_and_still_accepts_an_outage(tmp_path, ok, codes):
    text = f"""esb = 2\ndefaults.owner = "a@example.org"\n[target.erp]\nhttp = "PUT http://127.0.0.1:9/a/{{message.id}}"\nok = '{ok}'
[route.r]\nfrom = {{ memory = "in" }}\nto = ["erp"]"""
    problems = load_with_problems(write_config(tmp_path, text, {}), load_plugins(), {})[1]
    assert [problem.code for problem in problems] == codes
