"""The `order_by` of a target also covers a message that is held, is being split, or waits before it (R14)."""

import asyncio
import base64
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from support.encryption import encrypting
from support.example_steps import example_step
from support.ordered_routes import admin, check_ended
from support.small_configs import find_problems, registry
from support.store_invariants import find_broken_rules
from support.waiting import until

from esb import Delivery, Rejected, Reply, Unavailable
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.config.loader import load
from esb.config.sections.stateful import runs_from_store
from esb.engine.store.outbox import turns
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

HEAD = """esb = 2
defaults.owner = "tests@example.org"
target.crm = { memory = "crm" }
target.audit = { memory = "audit" }
target.erp = { memory = "erp", order_by = "{body.key}" }
lookup.amounts = { csv = "amounts.csv", key = "qty" }
map.copy = { key = "body.key", n = "body.n", qty = "int(body.qty)" }
map.renamed = { key = "body.order", n = "body.n", qty = "int(body.qty)" }
"""
FILES = {
    "lookups/amounts.csv": "qty,name\n1,one\n",
    "contracts/event@1.json": json.dumps({"type": "object", "properties": {"qty": {"type": "integer"}}}),
}
READ, WRITE, SPLIT = '{ read = "json" }', '{ write = "json" }', '{ split = "body" }'
FAILS = '{ set = { "body.qty" = "int(body.qty)" } }'
ASKS = '{ enrich = "crm", with = "{body}", into = "local.found" }'
TO_ERP = 'to = ["erp"]'


def route(*steps: str, name: str = "r", end: str = TO_ERP, source: str = "") -> str:
    source = source or f'memory = "{name}"'
    return f"[route.{name}]\nfrom = {{ {source} }}\ndo = [{', '.join((READ, *steps))}]\n{end}\n"


def event(name: str, qty: Any = 1) -> dict[str, Any]:
    """Returns the event `a2`: the second one of the order `a`. Each hold takes the quantity "x"."""
    return {"key": name[0], "order": name[0], "n": int(name[1:]), "qty": qty}


async def send(bus: Harness, body: Any, name: str = "r") -> str:
    accepted = await bus.send(name, json.dumps(body))
    await bus.settled()
    return accepted.id


def sent(bus: Harness, target: str = "erp") -> list[str]:
    return ["{key}{n}".format_map(json.loads(body)) for body in bus.targets[target].bodies]


async def refuse_bad(delivery: Delivery) -> Reply:
    if json.loads(await delivery.body())["qty"] == "x":
        raise Rejected("refused")
    return Reply(status=200, body=b"{}", media_type="application/json")


async def find_held(bus: Harness) -> tuple[str, str]:
    """Returns the kind and the id of the first held message."""
    shown = {kind: await admin(bus, "/held/{kind}/show", kind=kind) for kind in ("quarantine", "parked")}
    return next((kind, letter["id"]) for kind, found in shown.items() for letter in found["letters"])


async def repair(bus: Harness, body: Any) -> None:
    kind, held = await find_held(bus)
    await admin(bus, "/held/{kind}/edit", kind=kind, id=held, body=base64.b64encode(json.dumps(body).encode()).decode())
    await admin(bus, "/held/{kind}/release", kind=kind, ids=[held])


async def check_store(bus: Harness) -> None:
    await check_ended(bus)
    assert await bus.bus.store.query(find_broken_rules) == []


HOLDING_STEPS = {
    "set": route(FAILS, WRITE),
    "check": route('{ check = "event@1" }'),
    "map": route('{ map = "copy" }', WRITE),
    "enrich": route('{ enrich = "amounts", with = "{body.qty}", into = "local.amount", miss = "park" }'),
    "keep": route('{ keep = \'string(body.qty) != "x"\', reason = "no number", else = "park" }'),
    "cases": route(
        f'{{ cases = [{{ when = "body.n > 0", do = [{FAILS}] }}, {{ otherwise = true, do = [] }}] }}', WRITE
    ),
    "log": route('{ log = "{int(body.qty)}" }', FAILS, WRITE),
    "ask": route('{ ask = ["crm"], into = "local.found" }'),
    "saga": route('{ saga = [{ ask = "crm" }], into = "local.found" }'),
    "resequence": route('{ resequence = "{body.n}", key = "{body.key}" }', FAILS, WRITE),
}
OTHER_HOLDS = {
    "no case": route(end="cases = [{ when = 'string(body.qty) == \"1\"', to = ['erp'] }]"),
    "a map that renames the key": route('{ map = "renamed" }', WRITE),
    "a step for the target": route(end=f'to = [{{ target = "erp", do = [{FAILS}, {WRITE}] }}, "audit"]'),
    "a request": route(ASKS),
    "a check before a request": route('{ check = "event@1" }', ASKS),
    "a check on a route with its own order": route('{ check = "event@1" }', end=f'{TO_ERP}\norder_by = "{{body.key}}"'),
    "in the next route": route(end='to = ["route:next"]') + route(FAILS, WRITE, name="next", source="route = true"),
    "before the next route": route(FAILS, WRITE, end='to = ["route:next"]') + route(name="next", source="route = true"),
    "a message that is not split": route('{ split = "body.rows", if = "has(body.rows)" }', FAILS, WRITE),
}
ASKED_STEPS = {
    "loop": '{ loop = "crm", while = "false", most = 2 }',
    "fetch_body": "{ fetch_body = true }",
    "store_body_over": '{ store_body_over = "1kB" }',
}
"""Steps that stop a message and may replace its body, so that its key is not known before them."""
OTHER_STOPS = {"split", "gather"}
"""Steps that make other messages. `split` has tests of its own, and an order begins anew behind `gather`."""
PASSING_STEPS = {
    *("acknowledge", "answers", "cloudevent_read", "cloudevent_write", "debezium", "decide", "decrypt", "delay"),
    *("encrypt", "expire", "hash", "hl7_ack", "pgp_decrypt", "pgp_encrypt", "pgp_sign", "pgp_verify"),
    *("python", "read", "read_key", "remove", "repair", "reply", "run", "sample", "tap", "template", "tokenize"),
    *("use", "write", "write_key", "xslt"),
}
"""Steps that never stop a message, and hold it only by failing, as `set` does."""


def test_each_shipped_step_that_stops_a_message_has_its_row() -> None:
    steps = {name: component for (kind, name), component in registry().components.items() if kind == "step"}
    assert steps.keys() == {*HOLDING_STEPS, *ASKED_STEPS, *OTHER_STOPS, *PASSING_STEPS}
    for name in PASSING_STEPS:
        assert steps[name].asks is None and not runs_from_store(example_step(steps[name])), name


@pytest.mark.parametrize("name", ASKED_STEPS)
def test_the_check_asks_where_a_step_that_stops_a_message_may_replace_its_key(name: str, tmp_path: Path) -> None:
    file = write_config(tmp_path, HEAD + route(ASKED_STEPS[name]), FILES)
    assert "W784" in [problem.code for problem in find_problems(file, registry())]


@pytest.mark.slow
@pytest.mark.parametrize("name", [*HOLDING_STEPS, *OTHER_HOLDS])
async def test_a_held_message_is_not_overtaken_and_other_keys_go_on_r14(name: str) -> None:
    async with open_harness(HEAD + (HOLDING_STEPS | OTHER_HOLDS)[name], files=FILES) as bus:
        bus.targets["crm"].answer(*[refuse_bad] * 9)
        for body in (event("a1", "x"), event("a2"), event("b1"), event("a3")):
            await send(bus, body)
        assert sent(bus) == ["b1"]
        await repair(bus, event("a1"))
        await send(bus, event("a4"))
        assert sent(bus) == ["b1", "a1", "a2", "a3", "a4"]
        await check_store(bus)


async def test_waiting_names_the_held_message_and_its_discard_lets_the_others_go_on() -> None:
    async with open_harness(HEAD + route(FAILS, WRITE), files=FILES) as bus:
        bodies = (event("a1", 2.5), event("a2"), event("a3"))  # a doubt, and all in one commit
        first, second, _ = await asyncio.gather(*(send(bus, body) for body in bodies))
        waiting = {found["id"]: found["waits"]["why"] for found in (await admin(bus, "/waiting"))["messages"]}
        assert waiting[second] == f"waiting for message {first} (held), with the same order key"
        await admin(bus, "/held/{kind}/discard", kind="quarantine", all=True)
        assert sent(bus) == ["a2", "a3"]
        await check_store(bus)


async def test_a_message_that_is_released_first_waits_for_the_one_held_before_it() -> None:
    async with open_harness(HEAD + route(FAILS, WRITE), files=FILES) as bus:
        await send(bus, event("a1", "x"))
        second = await send(bus, event("a2", "x"))
        body = base64.b64encode(json.dumps(event("a2")).encode()).decode()
        await admin(bus, "/held/{kind}/edit", kind="quarantine", id=second, body=body)
        await admin(bus, "/held/{kind}/release", kind="quarantine", ids=[second])
        assert sent(bus) == []
        await repair(bus, event("a1"))
        assert sent(bus) == ["a1", "a2"]


async def test_a_correction_of_the_key_frees_the_former_key() -> None:
    async with open_harness(HEAD + route(FAILS, WRITE), files=FILES) as bus:
        await send(bus, event("a1", "x"))
        await send(bus, event("a2"))
        await repair(bus, event("b1"))
        assert sorted(sent(bus)) == ["a2", "b1"]
        await check_store(bus)


SKIPPING = {
    "target": HEAD.replace('"{body.key}" }', '"{body.key}", when_stuck = "skip" }') + route(FAILS, WRITE),
    "route": HEAD + route(FAILS, WRITE, end=f'{TO_ERP}\nwhen_stuck = "skip"'),
    "no order": HEAD + route(FAILS, WRITE, end=f'{TO_ERP}\norder_by = "none"'),
}


@pytest.mark.parametrize("place", SKIPPING)
async def test_skip_ends_the_wait_also_for_messages_that_wait_already(place: str) -> None:
    async with open_harness(HEAD + route(FAILS, WRITE), files=FILES) as bus:
        await send(bus, event("a1", "x"))
        await send(bus, event("a2"))
        await bus.apply_config(SKIPPING[place])
        await bus.settled()
        await send(bus, event("a3", "x"))
        await send(bus, event("a4"))
        assert sent(bus) == ["a2", "a4"]
        await check_store(bus)


async def test_the_wait_survives_a_restart_and_a_rename(tmp_path: Path) -> None:
    text = HEAD + route(FAILS, WRITE)
    renamed = text.replace("target.erp = {", 'target.sap = { was = "erp",').replace('["erp"]', '["sap"]')
    before, after = (load(write_config(tmp_path, one, FILES), registry()) for one in (text, renamed))
    async with open_config_harness(before, registry(), tmp_path) as bus:
        await send(bus, event("a1", "x"))
        await send(bus, event("a2"))
    async with open_config_harness(after, registry(), tmp_path) as bus:
        await send(bus, event("a3"))
        assert sent(bus, "sap") == []
        await repair(bus, event("a1"))
        assert sent(bus, "sap") == ["a1", "a2", "a3"]


OWN_ORDER = f'{TO_ERP}\norder_by = "{{body.key}}"'
FURTHER_TARGET = 'target.bank = { memory = "bank", order_by = "{body.key}" }\n'
CHANGED_LINES = {
    "a further target": (route(FAILS, WRITE), FURTHER_TARGET + route(FAILS, WRITE, end='to = ["erp", "bank"]')),
    "a further route": (route(ASKS), route(ASKS) + route(name="cancel")),
    "a route less": (route(ASKS) + route(name="cancel"), route(ASKS)),
    "an order of its own": (route(FAILS, WRITE), route(FAILS, WRITE, end=OWN_ORDER)),
}


@pytest.mark.parametrize("name", CHANGED_LINES)
@pytest.mark.soak(ci_step=2)
async def test_the_wait_survives_a_change_of_the_routes_before_the_target(name: str) -> None:
    before, after = CHANGED_LINES[name]
    async with open_harness(HEAD + before, files=FILES) as bus:
        bus.targets["crm"].answer(*[refuse_bad] * 9)
        await send(bus, event("a1", "x"))
        await send(bus, event("a2"))
        await bus.apply_config(HEAD + after)
        await send(bus, event("a3"))
        assert sent(bus) == []
        await repair(bus, event("a1"))
        assert sent(bus) == ["a1", "a2", "a3"]
        await check_store(bus)


async def test_nothing_waits_for_a_hold_that_concerns_only_another_target_or_has_no_key() -> None:
    text = HEAD + route(end=f'to = ["erp", {{ target = "audit", do = [{FAILS}, {WRITE}] }}]')
    async with open_harness(text, files=FILES) as bus:
        await bus.send("r", "no JSON")
        await send(bus, event("a1", "x"))
        await send(bus, event("a2"))
        assert sent(bus) == ["a1", "a2"]
        await check_store(bus)


async def test_a_message_takes_no_place_in_a_line_while_nothing_is_held() -> None:
    async with open_harness(HEAD + route(FAILS, WRITE), files=FILES) as bus:
        bus.targets["erp"].answer(Unavailable("down"))
        await send(bus, event("a1"))
        await send(bus, event("a2"))
        assert not await bus.bus.store.query(turns.has_any)
        assert (await admin(bus, "/waiting"))["messages"] == []


TWO_ROUTES = {
    "a step": route(FAILS, WRITE) + route(name="cancel"),
    "a request": route(ASKS) + route(name="cancel"),
    "the first is ordered": route(ASKS, end=OWN_ORDER) + route(name="cancel"),
    "the second is ordered": route(FAILS, WRITE) + route(name="cancel", end=OWN_ORDER),
}


@pytest.mark.parametrize("name", TWO_ROUTES)
async def test_a_message_waits_for_a_held_one_of_another_route(name: str) -> None:
    async with open_harness(HEAD + TWO_ROUTES[name], files=FILES) as bus:
        bus.targets["crm"].answer(*[refuse_bad] * 2)
        await send(bus, event("a1", "x"))
        for later in ("a2", "b1"):
            await send(bus, event(later), "cancel")
        await repair(bus, event("a1"))
        assert sent(bus) == ["b1", "a1", "a2"]
        await check_store(bus)


async def test_the_held_message_of_one_partner_holds_up_no_other_partner() -> None:
    text = f"""{HEAD}lookup.partners = {{ csv = "partners.csv", key = "name", templates = ["plain"] }}
template.plain.route = {{ from = {{ memory = "${{name}}" }}, do = [{READ}, {FAILS}, {WRITE}], {TO_ERP} }}
"""
    files = {**FILES, "lookups/partners.csv": "name,template\nacme,plain\nbolt,plain\n"}
    async with open_harness(text, files=files) as bus:
        for partner, body in (("acme", event("a1", "x")), ("acme", event("a2")), ("bolt", event("a3"))):
            await send(bus, body, partner)
        assert sent(bus) == ["a3"]


async def test_a_bad_row_holds_up_the_later_rows_of_its_key_only() -> None:
    async with open_harness(HEAD + route(SPLIT, FAILS, WRITE), files=FILES) as bus:
        await send(bus, [event("a1", "x"), event("b1"), event("a2")])
        await send(bus, [event("a3"), event("b2")])
        assert sent(bus) == ["b1", "b2"]
        await repair(bus, event("a1"))
        assert sent(bus) == ["b1", "b2", "a1", "a2", "a3"]
        await check_store(bus)


async def test_a_row_that_its_sender_corrects_takes_the_place_of_the_bad_one() -> None:
    split = '{ split = "body", once = "{body.key}{body.n}" }'
    async with open_harness(HEAD + route(split, FAILS, WRITE), files=FILES) as bus:
        await send(bus, [event("a1", "x"), event("a2")])
        await send(bus, [event("a1")])
        assert sent(bus) == ["a1", "a2"]
        await check_store(bus)


async def test_rows_in_one_sequence_are_joined_only_up_to_a_bad_row(tmp_path: Path) -> None:
    head = HEAD + '[target.lines]\nfile = "out"\nname = "all.jsonl"\nappend = true\norder_by = "all"\n'
    text = head + route(SPLIT, '{ map = "copy" }', WRITE, end='to = ["lines"]')
    async with open_harness(text, files=FILES, folder=tmp_path, real=["lines"]) as bus:
        await send(bus, [event(f"a{n}", "x" if n == 15 else 1) for n in range(30)])
        await send(bus, [event(f"a{n}") for n in range(30, 45)])
        await repair(bus, event("a15"))
        lines = (tmp_path / "out/all.jsonl").read_text().splitlines()
        assert [json.loads(line)["n"] for line in lines] == list(range(45))
        await check_store(bus)


@contextmanager
def slow_split(bus: Harness) -> Iterator[asyncio.Event]:
    """Holds back the commits of a split until the end. The event is set when the first one waits."""
    staged = bus.bus.store.staged
    save, has_begun, may_save = staged.save_progress, asyncio.Event(), asyncio.Event()

    async def save_later(progress: Any) -> Any:
        has_begun.set()
        await may_save.wait()
        return await save(progress)

    staged.save_progress = save_later
    yield has_begun
    may_save.set()


PUT = HEAD.replace('memory = "erp", order_by = "{body.key}"', 'http = "PUT http://127.0.0.1:9/prices/{body.key}"')
TO_PRICES = 'to = ["route:prices"]'
LISTS = {
    "order_by": HEAD + route(SPLIT, WRITE, name="lists") + route(),
    "overwrites": PUT + route(SPLIT, WRITE, name="lists") + route(),
    "requests of the rows": PUT + route(SPLIT, ASKS, WRITE, name="lists") + route(),
    "requests of the single ones": PUT + route(SPLIT, WRITE, name="lists") + route(ASKS),
    "a common route": HEAD
    + route(SPLIT, WRITE, name="lists", end=TO_PRICES)
    + route(end=TO_PRICES)
    + route(name="prices", source="route = true"),
}


@pytest.mark.parametrize("name", LISTS)
@pytest.mark.soak(ci_step=1)
async def test_lists_that_are_being_split_and_single_prices_keep_their_order_r14(name: str) -> None:
    async with open_harness(LISTS[name], files=FILES) as bus:
        bus.targets["crm"].answer(*[refuse_bad] * 9)
        with slow_split(bus) as has_begun:
            first = await bus.send("lists", json.dumps([event("a1"), event("a2")]))
            await has_begun.wait()
            await bus.send("r", json.dumps(event("a3")))
            await bus.send("r", json.dumps(event("a4")))
            await bus.send("lists", json.dumps([event("a5")]))
            await bus.send("r", json.dumps(event("a6")))
            reasons = await read_reasons(bus)
        await until(lambda: len(sent(bus)) == 6)
        await bus.settled()
        assert sent(bus) == ["a1", "a2", "a3", "a4", "a5", "a6"]
        assert f"waiting for message {first.id} (open), which is being split" in reasons
        await check_store(bus)


async def test_the_rows_of_a_list_wait_between_a_held_message_and_a_later_one_in_an_encrypted_store(
    tmp_path: Path,
) -> None:
    text = encrypting(HEAD + route(SPLIT, WRITE, name="lists") + route(FAILS, WRITE), tmp_path)
    async with open_harness(text, files=FILES, folder=tmp_path) as bus:
        await send(bus, event("a1", "x"))
        with slow_split(bus) as has_begun:
            await bus.send("lists", json.dumps([event("a2"), event("b1"), event("a3")]))
            await has_begun.wait()
            for name in ("a4", "b2"):
                await bus.send("r", json.dumps(event(name)))
        await bus.settled()
        assert sent(bus) == ["b1", "b2"]
        await repair(bus, event("a1"))
        assert sent(bus)[2:] == ["a1", "a2", "a3", "a4"]
        await check_store(bus)


async def test_a_large_message_waits_with_its_body() -> None:
    async with open_harness(HEAD + route(FAILS, WRITE), files=FILES) as bus:
        large = {**event("a2"), "text": "x" * 2 * MAX_INLINE_BYTES}
        for body in (event("a1", "x"), large):
            await send(bus, body)
        await repair(bus, event("a1"))
        assert list(map(json.loads, bus.targets["erp"].bodies)) == [event("a1"), large]


async def read_reasons(bus: Harness) -> list[str]:
    """Returns why the messages wait, without waiting for the bus to settle."""
    (endpoint,) = [found for found in list_endpoints() if found.path == "/waiting"]
    response = await endpoint.handler(create_control_bus(bus.bus), {})
    return [found["waits"]["why"] for found in response["messages"]]


SORTS = '{ resequence = "{body.n}", key = "{body.order}" }'
TO_AUDIT = 'to = ["audit"]'
BEHIND_RESEQUENCE = {
    "directly": route(SORTS, end=TO_AUDIT),
    "a map": route(SORTS, '{ map = "renamed" }', WRITE, end=TO_AUDIT),
    "a route": route(SORTS, end='to = ["route:next"]') + route(name="next", source="route = true", end=TO_AUDIT),
    "a topic": route(SORTS, end='to = ["topic:t"]') + route(name="next", source='topic = "t"', end=TO_AUDIT),
}


@pytest.mark.parametrize("name", BEHIND_RESEQUENCE)
@pytest.mark.soak(ci_step=1)
async def test_the_order_of_a_resequencer_holds_through_a_retry_without_an_order_by(name: str) -> None:
    async with open_harness(HEAD + BEHIND_RESEQUENCE[name], files=FILES, sources=name == "a topic") as bus:
        bus.targets["audit"].answer(Unavailable("down"))
        for one in ("a2", "a3", "a1", "b1"):
            await send(bus, event(one))
        await bus.advance(60)
        assert sent(bus, "audit") == ["b1", "a1", "a2", "a3"]
