"""A target that overwrites by a key keeps the order of that key, without an `order_by` (R14)."""

import asyncio
import json
from operator import itemgetter
from pathlib import Path
from random import Random
from typing import Any

import pytest
from support.small_configs import registry

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import discard_held, release_held, show_held
from esb.config.loader import load
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

pytestmark = pytest.mark.slow

PUT = 'http = "PUT http://127.0.0.1:9/prices/{body.id}"'
UPSERT = 'sql = "sqlite:shop.db"\ntable = "prices"\nupsert = "id"'
REPLACE = 'name = "{body.id}.json"\nexists = "replace"'
LOGIN = 'password = "secret:login"\nreceipts = false'
KEYS = 'access_key = "secret:login"\nsecret_key = "secret:login"'
OVERWRITING = {
    "file": f'file = "out"\n{REPLACE}',
    "ftp": f'ftp = "ftps://esb@127.0.0.1/out"\n{LOGIN}\n{REPLACE}',
    "sftp": f'sftp = "sftp://esb@127.0.0.1/out"\nhost_key = "SHA256:{"A" * 43}"\n{LOGIN}\n{REPLACE}',
    "smb": f'smb = "smb://esb@127.0.0.1/share/out"\n{LOGIN}\n{REPLACE}',
    "s3": f's3 = "s3://shop/out"\nregion = "eu-west-1"\n{KEYS}\n{REPLACE}',
    "mqtt": 'mqtt = "mqtt://127.0.0.1:9"\ntopic = "prices"\nsubtopic = "{body.id}"\nretain = true',
    "http": PUT,
    "sql": UPSERT,
}
NOT_OVERWRITING = {
    "adds to a queue, a log or a stream": "amqp as2 eventbridge kafka memory mllp serial smtp sqs stomp tcp",
    "only reads": "ldap read_file",
    "keeps a state in the bus": "counter reconcile",
    "has an effect that esb cannot know": "run soap",
    "has the key of its members": "any_of",
}
VARIANTS = [
    PUT.replace("PUT", "PATCH"),
    PUT.replace("PUT", "DELETE"),
    PUT.replace("/{body.id}", "?id={body.id}"),
    PUT.replace("{body.id}", "{body.id}?price={body.price}"),
    PUT.replace("{body.id}", "{body.id}?request={message.id}"),
    PUT.replace("/{body.id}", "?request={message.id}&id={body.id}"),
    UPSERT.replace('"id"', '["ID"]'),
    'sql = "sqlite:shop.db"\nstatement = "UPDATE prices SET price = :price WHERE id = :id"',
    'sql = "sqlite:shop.db"\nstatement = "DELETE FROM prices WHERE id = :id"',
]


def config(target: str, steps: str = '{ read = "json" }') -> str:
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
login = "env:HOME"
[route.r]
from = {{ memory = "r" }}
do = [{steps}]
to = ["x"]
[target.x]
{target}
"""


async def send(bus: Harness, *bodies: Any) -> None:
    for body in bodies:
        await bus.send("r", json.dumps(body))
        await bus.settled()


async def prices_after_a_retry(bus: Harness, *bodies: Any) -> list[int]:
    """The prices in the order of their arrival, when the first message has to be tried again."""
    arrived = []

    def answer(delivery: Any) -> str:
        body = json.loads(delivery.content)
        price = (body[0] if isinstance(body, list) else body)["price"]
        if price == 10 and delivery.attempt == 1:
            return "500"
        arrived.append(price)
        return "ok"

    for double in bus.targets.values():
        double.answer(*[answer] * 20)
    await send(bus, *bodies)
    await bus.advance(60)
    return arrived


OLD, NEW, OTHER = {"id": 1, "price": 10}, {"id": "1", "price": 20}, {"id": 2, "price": 30}


def test_each_shipped_target_says_whether_it_overwrites() -> None:
    targets = {name: found for (kind, name), found in registry().components.items() if kind == "target"}
    assert {name for name, found in targets.items() if found.overwrites} == set(OVERWRITING)
    assert set(targets) - set(OVERWRITING) == set(" ".join(NOT_OVERWRITING.values()).split())


@pytest.mark.parametrize("target", [*OVERWRITING.values(), *VARIANTS])
@pytest.mark.soak(ci_step=3)
async def test_a_newer_value_waits_for_the_retry_of_its_key_and_other_keys_go_on_r14(target: str) -> None:
    async with open_harness(config(target)) as bus:
        assert await prices_after_a_retry(bus, OLD, NEW, OTHER) == [30, 10, 20]


async def test_the_key_of_a_row_needs_no_read_and_has_any_spelling() -> None:
    async with open_harness(config(UPSERT, "")) as bus:
        assert await prices_after_a_retry(bus, OLD, {"id": 1.0, "price": 20}, {"price": 5}, OTHER) == [5, 30, 10, 20]


async def test_a_group_has_the_key_of_its_members() -> None:
    async with open_harness(config(f'any_of = ["a", "b"]\n[target.a]\n{PUT}\n[target.b]\n{PUT}')) as bus:
        assert await prices_after_a_retry(bus, OLD, NEW, OTHER) == [10, 20, 30]
        query = "SELECT order_key FROM delivery ORDER BY id"
        old, new, other = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
        assert old == new != other


async def test_lists_of_rows_follow_each_other() -> None:
    async with open_harness(config(UPSERT)) as bus:
        assert await prices_after_a_retry(bus, [OLD], [OTHER, NEW]) == [10, 30]


KEY_FILE = {"key": "5a" * 32}
ENCRYPTED = config(UPSERT).replace("[secrets]", '[bus]\nencrypt = "secret:key"\n[secrets]\nkey = "file:key"')


@pytest.mark.parametrize("text", [config(UPSERT), ENCRYPTED], ids=["plain", "encrypted"])
@pytest.mark.parametrize(
    ("bodies", "prices"),
    [
        (([OLD], NEW), [10, 20]),
        ((OLD, [NEW]), [10, 20]),
        ((OLD, OTHER, [NEW], {"id": 1, "price": 40}, {"id": 1, "price": 50}), [30, 10, 20, 40, 50]),
    ],
)
async def test_a_list_and_a_single_row_never_overtake_each_other(text: str, bodies: Any, prices: list[int]) -> None:
    async with open_harness(text, files=KEY_FILE) as bus:
        assert await prices_after_a_retry(bus, *bodies) == prices


async def test_a_dead_list_holds_up_no_row() -> None:
    async with open_harness(config(UPSERT)) as bus:
        bus.targets["x"].answer("500", "400")
        await send(bus, [OLD], NEW)
        await bus.advance(60)
        assert [json.loads(body) for body in bus.targets["x"].bodies] == [NEW]


@pytest.mark.parametrize("seed", range(3))
async def test_any_mix_of_lists_rows_and_failures_keeps_each_key_in_order_and_ends(seed: int) -> None:
    random = Random(seed)
    rows = [{"id": random.randrange(4), "price": price} for price in range(40)]
    bodies = [[row] if random.random() < 0.3 else row for row in rows]
    arrived = []
    refused = []

    def answer(delivery: Any) -> str:
        body = json.loads(delivery.content)
        row = body[0] if isinstance(body, list) else body
        if row["price"] % 3 == 0 and delivery.attempt == 1:
            return "500"
        is_refused = row["price"] % 11 == 5
        (refused if is_refused else arrived).append(row)
        return "400" if is_refused else "ok"

    async with open_harness(config(UPSERT)) as bus:
        bus.targets["x"].answer(*[answer] * 100)
        await asyncio.gather(*(bus.send("r", json.dumps(body)) for body in bodies[:20]))
        await send(bus, *bodies[20:])
        await bus.advance(3600)
    assert len(arrived) + len(refused) == len(rows)
    assert sorted(arrived, key=itemgetter("id")) == sorted(arrived, key=itemgetter("id", "price"))


async def test_a_constant_name_is_one_key() -> None:
    async with open_harness(config('file = "out"\nname = "all.json"\nexists = "replace"')) as bus:
        assert await prices_after_a_retry(bus, OLD, OTHER) == [10, 30]


@pytest.mark.parametrize(
    "target",
    [
        f'{PUT}\norder_by = "none"',
        f"{PUT}\nonly_reads = true",
        PUT.replace("PUT", "POST"),
        'file = "out"\nexists = "replace"',
        'file = "out"\nname = "{body.id}"\nexists = "number"',
    ],
)
async def test_other_targets_have_no_order(target: str) -> None:
    async with open_harness(config(target)) as bus:
        assert await prices_after_a_retry(bus, OLD, NEW) == [20, 10]


@pytest.mark.parametrize(("keys", "count"), [("", 1), ('when_stuck = "block"', 0), ('order_by = "{body.id}"', 0)])
async def test_a_dead_letter_holds_up_its_key_only_on_request(keys: str, count: int) -> None:
    async with open_harness(config(f"{PUT}\n{keys}")) as bus:
        bus.targets["x"].answer("400")
        await send(bus, OLD, NEW)
        assert len(bus.targets["x"].bodies) == count


async def test_a_delayed_delivery_keeps_its_time_and_holds_up_nothing() -> None:
    async with open_harness(config(PUT, '{ read = "json" }, { delay = "1h", if = "body.price == 10" }')) as bus:
        await send(bus, OLD, NEW)
        await bus.advance(3000)
        assert [json.loads(body) for body in bus.targets["x"].bodies] == [NEW]


async def test_the_values_of_one_key_do_not_each_wait_for_a_full_batch() -> None:
    async with open_harness(config(f'{UPSERT}\nbatch = {{ count = 100, wait = "10s" }}')) as bus:
        await send(bus, *({"id": 1, "price": price} for price in range(5)))
        await bus.advance(11)
        assert len(bus.targets["x"].bodies) == 5


@pytest.mark.parametrize("target", [PUT, UPSERT])
async def test_deliveries_that_wait_without_a_key_get_their_order_at_the_start(tmp_path: Path, target: str) -> None:
    file = write_config(tmp_path, config(f'{target}\norder_by = "none"'), {})
    async with open_config_harness(load(file, registry()), registry(), tmp_path) as bus:
        bus.targets["x"].answer("down", "down")
        await send(bus, OLD, NEW)
    file.write_text(config(target))
    async with open_config_harness(load(file, registry()), registry(), tmp_path) as bus:
        await send(bus, {"id": 1, "price": 40})
        await bus.advance(60)
        assert [json.loads(body)["price"] for body in bus.targets["x"].bodies] == [10, 20, 40]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.parametrize("encrypt", ["", '[bus]\nencrypt = "secret:key"\n'])
async def test_the_view_and_the_release_of_a_dead_letter_warn_of_a_newer_value(encrypt: str) -> None:
    text = config(PUT).replace("[secrets]", f'{encrypt}[secrets]\nkey = "file:key"')
    async with open_harness(text, files=KEY_FILE) as bus:
        bus.targets["x"].answer("400", "400")
        await send(bus, OLD, OTHER)
        control, request = create_control_bus(bus.bus), {"kind": "dead", "all": True}
        await send(bus, NEW)
        old, _, new = (item.id for item in bus.targets["x"].received)
        warning = f"sending {old} overwrites a newer value of its key, that of {new}"
        warning += f". Hint: to keep the newer value, discard {old}"
        assert [item["warning"] for item in (await show_held(control, request))["letters"]] == [warning, ""]
        assert (await release_held(control, {"kind": "held", "ids": [old]}))["outdated"] == [old]
        response = await release_held(control, request)
        assert (response["released"], response["outdated"], response["warnings"]) == (1, [old], [warning])
        response = await release_held(control, {**request, "keep_newer": False})
        assert (response["released"], response["warnings"]) == (1, [warning.partition(". Hint")[0]])


async def test_a_discarded_newer_value_that_may_have_arrived_is_no_reason_to_discard_the_older() -> None:
    async with open_harness(config(PUT)) as bus:
        bus.targets["x"].answer("400", "timeout", "400")
        await send(bus, OLD, NEW)
        await bus.advance(120)
        (old, new, _), control = (item.id for item in bus.targets["x"].received), create_control_bus(bus.bus)
        await discard_held(control, {"kind": "dead", "ids": [new], "reason": "wrong price"})
        response = await release_held(control, {"kind": "held", "ids": [old]})
        doubt = f"{new} was given up, but may have arrived. Check the target"
        assert response["warnings"] == [f"sending {old} may overwrite a newer value: {doubt}"]
        assert response["outdated"] == [old]


async def test_a_careful_release_keeps_the_dead_letters_that_would_overwrite_a_newer_value() -> None:
    async with open_harness(config(PUT)) as bus:
        bus.targets["x"].answer("400", "400")
        await send(bus, OLD, OTHER, NEW)
        old, control = bus.targets["x"].received[0].id, create_control_bus(bus.bus)
        response = await release_held(control, {"kind": "dead", "all": True, "keep_newer": True})
        await bus.advance(1)
        assert (response["released"], response["outdated"], len(response["warnings"])) == (1, [old], 1)
        assert [json.loads(body) for body in bus.targets["x"].bodies] == [NEW, OTHER]


@pytest.mark.soak(ci_step=1)
@pytest.mark.parametrize("order", ["", 'order_by = "{body.id}"'])
async def test_each_spelling_of_a_number_is_one_key_of_a_table_r14(order: str) -> None:
    spellings = ["5", "+5", "05", " 5", "5.0", "+05.00", "5.", "5e0", 5]
    async with open_harness(config(f"{UPSERT}\n{order}")) as bus:
        bodies = [{"id": spelling, "price": 10 + at} for at, spelling in enumerate(spellings)]
        arrived = await prices_after_a_retry(bus, *bodies, {"id": "-5", "price": 0})
    assert arrived == [0, *range(10, 19)]
