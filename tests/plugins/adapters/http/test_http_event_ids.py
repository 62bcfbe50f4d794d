"""The retry of a webhook is a duplicate, whatever its signature is. Another event is none."""

import hmac
import json
import time
from base64 import b64encode

import pytest
from support.api_bus import api_bus

from esb import Conflict
from esb.config.loader import load_with_problems
from esb.engine.store.outbox.rows import unpack_values
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness, write_config

SECRET = "only for this test!"
OWN = "x-signature"


def route(header, verify="", more="", name="r"):
    source = f'http = "POST /{name}", verify = {{ hmac = "secret:hook", header = "{header}"{verify} }}'
    return f'[route.{name}]\nfrom = {{ {source} }}\nto = ["out"]\n{more}\n'


def config(*routes):
    return '[secrets]\nhook = "env:HOOK"\n[target.out]\nmemory = "out"\n' + "".join(routes)


def signed(header, body, headers, at):
    def mac(prefix=""):
        return hmac.digest(SECRET.encode(), (prefix + body).encode(), "sha256")

    match header:
        case "stripe-signature":
            return {header: f"t={at},v1={mac(f'{at}.').hex()}"}
        case "x-slack-signature":
            return {header: f"v0={mac(f'v0:{at}:').hex()}", "x-slack-request-timestamp": str(at)}
        case "webhook-signature":
            signature = b64encode(mac(f"{headers['webhook-id']}.{at}.")).decode()
            return {header: f"v1,{signature}", "webhook-timestamp": str(at)}
    return {header: mac().hex()}


async def outcomes(bus, header, requests, name="r"):
    """For each request: whether it is a duplicate, or the status of its refusal."""
    found, now = [], int(time.time())
    for age, (tree, headers) in enumerate(requests):
        body = json.dumps(tree)
        status, _, reply = await bus.post(body, f"/{name}", **headers, **signed(header, body, headers, now - age))
        found.append(json.loads(reply)["duplicate"] if status == 202 else status)
    return found


def in_body(name):
    return [({name: event, "pending": pending}, {}) for event, pending in (("evt_1", 2), ("evt_1", 1), ("evt_2", 2))]


def in_header(name):
    return [({"attempt": attempt}, {name: event}) for event, attempt in (("e1", 1), ("e1", 2), ("e2", 1))]


def shopify(topic, webhook, article=1):
    return {"id": article}, {"x-shopify-event-id": "e1", "x-shopify-topic": topic, "x-shopify-webhook-id": webhook}


def xero(number, entropy):
    events = [{"resourceId": "7", "eventDateUtc": "2026-06-21T01:15:39.902"}]
    return {"events": events, "firstEventSequence": number, "lastEventSequence": number, "entropy": entropy}, {}


def intuit(tree, request):
    return tree, {"intuit-t-id": request}


SENDERS = [
    ("stripe-signature", "", in_body("id")),
    ("x-slack-signature", "", in_body("event_id")),
    ("webhook-signature", "", in_header("webhook-id")),
    ("x-hub-signature-256", "", in_header("x-github-delivery")),
    ("x-shopify-hmac-sha256", "", [shopify("orders/paid", "1"), shopify("orders/paid", "2"), shopify("orders/x", "3")]),
    ("x-shopify-hmac-sha256", "", in_header("x-shopify-webhook-id")),
    ("x-shopify-hmac-sha256", "", [shopify("products/update", "1", article) for article in (1, 1, 2)]),
    ("x-xero-signature", "", [xero(1, "A"), xero(1, "B"), xero(2, "A")]),
    ("intuit-signature", "", [intuit([{"id": event}], str(at)) for at, event in enumerate(("e1", "e1", "e2"))]),
    ("intuit-signature", "", [intuit({"eventNotifications": [{"realmId": "1"}]}, request) for request in "aab"]),
    (OWN, ', id = "body.event"', in_body("event")),
    (OWN, """, id = 'header["X-Event"]' """, in_header("x-event")),
]
"""The header of the signature, more keys of `verify`, and three requests: an event, its retry, and another event."""


@pytest.fixture(autouse=True)
def secret(monkeypatch):
    monkeypatch.setenv("HOOK", SECRET)


@pytest.mark.slow
async def test_the_retry_of_each_sender_is_a_duplicate_and_its_next_event_is_none(tmp_path):
    routes = [route(header, verify, name=f"r{at}") for at, (header, verify, _) in enumerate(SENDERS)]
    async with api_bus(tmp_path, config(*routes)) as bus:
        for at, (header, _, requests) in enumerate(SENDERS):
            assert await outcomes(bus, header, requests, f"r{at}") == [False, True, False], (at, header)


@pytest.mark.slow
async def test_the_first_message_notes_once_that_a_repeat_had_another_body(tmp_path):
    trees = [{"event": "e1", "state": state} for state in ("open", "open", "paid", "sent")]
    async with api_bus(tmp_path, config(route(OWN, ', id = "body.event"'))) as bus:
        counts = []
        for tree in trees:
            await outcomes(bus, OWN, [(tree, {})])
            [(trace,)] = await bus.bus.store.query(lambda db: db.execute("SELECT trace FROM message").fetchall())
            counts.append(str(unpack_values(trace).get("notes")).count("another body"))
    assert counts == [0, 0, 1, 1]


@pytest.mark.slow
async def test_another_body_under_a_business_key_is_a_conflict_unless_the_event_is_known(tmp_path):
    requests = [({**tree, "order": 7}, headers) for tree, headers in in_body("event")]
    once = 'do = [{ read = "json" }]\nonce = "{body.order}"'
    text = config(route(OWN, ', id = "body.event"', once), route(OWN, more=once, name="plain"))
    async with api_bus(tmp_path, text) as bus:
        assert await outcomes(bus, OWN, requests) == [False, True, 409]
        assert await outcomes(bus, OWN, requests, "plain") == [False, 409, 409]


@pytest.mark.slow
@pytest.mark.parametrize(("once", "last"), [("{body.id}", False), ("{body.order}", 409)])
async def test_a_retry_is_a_duplicate_beside_once_but_another_event_with_its_key_is_a_conflict(tmp_path, once, last):
    requests = [({**tree, "order": 7}, headers) for tree, headers in in_body("id")]
    text = config(route("stripe-signature", more=f'do = [{{ read = "json" }}]\nonce = "{once}"'))
    async with api_bus(tmp_path, text) as bus:
        assert await outcomes(bus, "stripe-signature", requests) == [False, True, last]


@pytest.mark.slow
async def test_requests_without_an_id_are_all_accepted_with_one_warning(tmp_path, caplog):
    requests = [(tree, {}) for tree in ({}, {}, {"event": None}, {"event": ""}, {"event": ""}, [1])]
    requests += [({"n": number}, {"idempotency-key": "k"}) for number in (1, 2)]
    async with api_bus(tmp_path, config(route(OWN, ', id = "body.event"'))) as bus:
        assert await outcomes(bus, OWN, requests) == [False] * 7 + [422]
    assert caplog.text.count("has no ID of its event") == 1


@pytest.mark.parametrize(
    ("text", "codes"),
    [
        (route(OWN), ["W313"]),
        (route(OWN, ', id = "body.id"'), []),
        (route(OWN, more='do = [{ read = "json" }]\nonce = "{body.id}"'), []),
        (route("Stripe-Signature"), []),
    ],
)
def test_the_check_warns_where_no_id_is_known(tmp_path, text, codes):
    file = write_config(tmp_path, 'esb = 2\ndefaults.owner = "a@example.org"\n' + config(text), {})
    assert [problem.code for problem in load_with_problems(file, load_plugins(), {})[1]] == codes


@pytest.mark.slow
async def test_another_body_is_a_repeat_under_the_id_of_an_event_but_not_under_the_id_of_a_source():
    async with open_harness('esb = 2\ndefaults.owner = "a@example.org"\n' + config(route("stripe-signature"))) as bus:
        for body in ("1", "2"):
            event = await bus.send("r", body, once="e1", may_differ=True)
            item = await bus.send("r", body, source_id="e1")
        await bus.send("r", "1", source_id="s1", once="k", may_differ=True)
        with pytest.raises(Conflict):
            await bus.send("r", "2", source_id="s2", once="k", may_differ=True)
        await bus.settled()
        assert (event.duplicate, item.duplicate, bus.targets["out"].bodies) == (True, False, [b"1"] * 3)


@pytest.mark.slow
async def test_the_id_of_an_order_is_no_id_of_an_event_for_a_sender_that_signs_like_stripe(tmp_path):
    requests = [({"id": order, "state": state}, {}) for order in (7, "A-7") for state in ("open", "paid", "open")]
    async with api_bus(tmp_path, config(route("stripe-signature"))) as bus:
        assert await outcomes(bus, "stripe-signature", requests) == [False] * 6


@pytest.mark.slow
@pytest.mark.parametrize(
    ("event", "verify", "is_known"), [("8f3a", "", False), ("8f3a", ', id = "body.id"', True), ("evt_1", "", True)]
)
async def test_an_id_without_evt_is_that_of_an_event_only_if_verify_names_it(tmp_path, event, verify, is_known):
    async with api_bus(tmp_path, config(route("stripe-signature", verify))) as bus:
        assert await outcomes(bus, "stripe-signature", [({"id": event}, {})] * 2) == [False, is_known]
