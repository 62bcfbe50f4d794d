"""A refusal has the words of the partner, and one failure makes one item."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from support.http_peer import Peer, answer, peer
from support.message_outcomes import balanced, fate

from esb.admin.api.payload_fields import withhold_payloads
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import list_held, release_held, show_held
from esb.admin.messages.message_words import describe_failed_call
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.status import read_status
from esb.admin.serializers import GroupJson, HeldItemJson, to_plain
from esb.engine.routing.reply_correlation import failed_reply
from esb.errors import Rejected
from esb.message.refusal_words import plain_text
from esb.testing.harness import Harness, open_harness

CONFIG = """esb = 2
[bus]
{bus}
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST {url}"
ok = 'status == 200 && !has(reply.error)'
{target}
[target.out]
memory = "out"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {step}]
to = ["{to}"]
[route.outer]
from = {{ route = true }}
do = [{{ read = "json" }}, {{ enrich = "route:inner", with = "{{body}}", into = "local.a" }}, {{ reply = "{{local.a}}" }}]
[route.inner]
from = {{ route = true }}
do = [{{ read = "json" }}, {{ enrich = "erp", with = "{{body}}", into = "local.a" }}, {{ reply = "{{local.a}}" }}]
[route.proxy]
from = {{ route = true, reply = "from:erp" }}
to = ["erp"]
"""
NAMED = "reason = 'reply.error[1][0]'"
CREDIT = "The credit limit is reached."


def enrich(target: str, more: str = "") -> str:
    return f'{{ enrich = "{target}", with = "{{body}}", into = "local.a"{more} }}'


def refusal(words: str, status: int = 200) -> bytes:
    return answer(status, json.dumps({"error": ["UserError", [words, ""]]}), content_type="application/json")


@asynccontextmanager
async def refusing(
    *script: bytes, step: str = "", target: str = "", bus: str = ""
) -> AsyncIterator[tuple[Harness, Peer]]:
    async with peer(*script) as erp:
        text = CONFIG.format(url=erp.url(), step=step, target=target, bus=bus, to="out" if step else "erp")
        async with open_harness(text, real=["erp"]) as harness:
            yield harness, erp


async def send(bus: Harness, **body: Any) -> str:
    accepted = await bus.send("orders", json.dumps(body))
    await bus.settled()
    return accepted.id


async def held(bus: Harness) -> list[Any]:
    """The groups of all queues."""
    control = create_control_bus(bus.bus)
    return [
        group
        for kind in ("dead", "parked", "quarantine")
        for group in (await list_held(control, {"kind": kind}))["groups"]
    ]


WAYS = {
    "delivery": ("", []),
    "enrich": (enrich("erp"), ["erp, from step enrich of route orders"]),
    "ask": ('{ ask = ["erp"], into = "local.a" }', ["erp, from step ask of route orders"]),
    "loop": (
        """{ loop = "erp", into = "local.a", while = 'false', most = 2 }""",
        ["erp, from step loop of route orders"],
    ),
    "saga": ('{ saga = [{ ask = "erp" }] }', ["erp, from step saga of route orders"]),
    "route in a saga": (
        '{ saga = [{ ask = "route:inner" }] }',
        ["route:inner in its step enrich, from step saga of route orders", "erp, from step enrich of route inner"],
    ),
    "nested routes": (
        enrich("route:outer"),
        [
            "route:outer in its step enrich, from step enrich of route orders",
            "route:inner in its step enrich, from step enrich of route outer",
            "erp, from step enrich of route inner",
        ],
    ),
    "reply of a target": (
        enrich("route:proxy"),
        ["route:proxy, from step enrich of route orders", "erp, from route proxy"],
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
async def test_a_refusal_is_one_item_with_the_words_and_its_release_ends_it(
    way: str, caplog: pytest.LogCaptureFixture
) -> None:
    (step, calls), kind = WAYS[way], "dead" if way == "delivery" else "quarantine"
    script = refusal(CREDIT), refusal("Closed."), answer(200, "{}", content_type="application/json")
    async with refusing(*script, step=step) as (bus, erp):
        uid, control = await send(bus, id=1), create_control_bus(bus.bus)
        (group,) = await held(bus)
        assert group["count"] == 1
        bracket = ")" if way == "ask" else ""
        assert group["reason"].endswith(f'is false; it said "error: UserError, {CREDIT}"{bracket}')
        assert CREDIT not in caplog.text and "answered 200 (D443 at target erp" in caplog.text
        assert CREDIT not in str(withhold_payloads(group, GroupJson))
        (item,) = (await show_held(control, {"kind": kind, "ids": [uid]}))["letters"]
        assert CREDIT not in str(withhold_payloads(to_plain(await read_status(control, {})), BusStatus))
        assert item["step"] != ""
        assert CREDIT not in withhold_payloads(item, HeldItemJson)["title"]
        assert [describe_failed_call(call).partition(" (")[0] for call in item["failed_calls"]] == calls
        await release_held(control, {"kind": kind, "ids": [uid]})
        await bus.settled()
        assert [(item["count"], "Closed." in item["reason"]) for item in await held(bus)] == [(1, True)]
        await release_held(control, {"kind": kind, "ids": [uid]})
        await bus.settled()
        assert (await held(bus), await fate(bus, uid), len(erp.seen)) == ([], ("done", ""), 3)
        assert await balanced(bus)


async def test_a_failed_called_route_holds_its_caller_despite_miss() -> None:
    async with refusing(refusal(CREDIT), step=enrich("route:inner", ', miss = "null"')) as (bus, _):
        state, reason = await fate(bus, await send(bus, id=1))
        assert (state, "has refused a lookup" in reason) == ("quarantined", True)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["", enrich("route:outer")])
@pytest.mark.parametrize("target", [NAMED, ""])
async def test_the_words_of_a_target_divide_the_groups(step: str, target: str) -> None:
    said = [
        'The limit of "Ann" for SO-17 is reached.',
        'The limit of "Bo" for SO-x9 is reached.',
        "The period is closed.",
    ]
    async with refusing(*map(refusal, said), step=step, target=target) as (bus, _):
        for number in range(3):
            await send(bus, id=number)
        groups = await held(bus)
        assert [group["count"] for group in groups] == [2, 1]
        assert not any(word in group["group"] for group in groups for word in ("limit", "period"))
        assert groups[-1]["reason"].endswith('its reason is "The period is closed."' if target else 'closed."')


async def test_a_reason_that_fails_does_not_hide_the_refusal() -> None:
    async with refusing(answer(400, "<h1>No\x1b[2J\r\nway</h1>"), answer(400, "a\u202eb"), target=NAMED) as (bus, _):
        await send(bus, id=1)
        assert (await held(bus))[0]["reason"] == 'answered 400; it said "No\\x1b[2J way"'
        await send(bus, id=2)
        assert [group["reason"] for group in await held(bus)][1:] == ['answered 400; it said "a\\u202eb"']


@pytest.mark.slow
@pytest.mark.parametrize("target", ["", "reason = '[reply.error, reply.password]'"])
@pytest.mark.parametrize(("bus_keys", "field"), [('hide = ["email"]', "email"), ("", "iban")])
async def test_the_words_are_masked(bus_keys: str, field: str, target: str, caplog: pytest.LogCaptureFixture) -> None:
    value = "jürgen.private@example.org"
    said = answer(
        400,
        json.dumps({"error": f"{value} is blocked ", "password": "hunter2-hunter2"}),
        content_type="application/json",
    )
    step = f"""{{ set = {{ body = '{{"who": body.{field}}}' }} }}, {enrich("erp")}"""
    async with refusing(said, step=step, target=target, bus=bus_keys) as (bus, _):
        _, reason = await fate(bus, await send(bus, **{field: value}))
        assert "is blocked" in reason
        assert not any(text in reason + caplog.text for text in ("private", "hunter2"))


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ('{"error":{"code":17,"message":"gepr\\u00fcft \\"x\\""}}', 'error: code: 17, message: geprüft "x"'),
        ("<html><style>p{}</style><p>Bad &amp; wrong</p>\n</html>", "Bad & wrong"),
        ("no\n  way", "no way"),
        ("\x00\x01\x02", ""),
    ],
)
def test_the_excerpt_has_no_syntax(body: str, text: str) -> None:
    assert plain_text(body) == text


async def test_a_plugin_s_evidence_is_in_the_reason_but_not_in_the_reply_to_the_sender() -> None:
    async with refusing(step='{ write = "json" }') as (bus, _):
        bus.targets["out"].answer(Rejected("refused", evidence=CREDIT))
        await send(bus, id=1)
        (group,) = await held(bus)
        assert group["reason"] == f'refused; it said "{CREDIT}"'
        assert json.loads(failed_reply("id", "dead", group["reason"]).body)["detail"] == "refused"
