"""A step reads the newest rows of a SQL lookup, and a step that has run keeps the rows that it has used."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from support.shop_database import refresh, sell, set_price

from esb import NotReady, Reply
from esb.admin.messages.past_configs import running_replanner
from esb.admin.serializers import decode_decision, format_time
from esb.config.saved_results import read_row_times
from esb.dry_run.explain import explain
from esb.engine.routing.live_lookup import LiveLookup
from esb.engine.routing.purpose import previewing
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.retention import delete_bodies
from esb.engine.store.staged.open_messages import message_with_answers
from esb.engine.store.staged.stages import OpenMessage
from esb.testing.harness import Harness, open_harness

CONFIG = """esb = 2
defaults.owner = "tests@example.org"
target.api.memory = "api"
target.out.memory = "out"
[lookup.products]
sql = "SELECT sku, name, price FROM product"
url = "sqlite:shop.db"
key = "sku"
types = { price = "decimal" }
[route.orders]
from = { memory = "orders" }
to = ["out"]
"""
PRICE = 'lookup("products", "a").price'
ASK = '{ ask = "api", into = "local.found" }'
ORDER = '{"sku": "a", "n": 2, "rows": [{"sku": "a"}]}'


def store_in(field: str, expression: str = PRICE) -> str:
    return f"""{{ set = {{ "body.{field}" = '{expression}' }} }}"""


@asynccontextmanager
async def open_shop(
    folder: Path, *steps: str, keys: str = "", price: str | None = "1.50", files: Any = None
) -> AsyncIterator[Harness]:
    """Runs a route with these steps. It has no cache, so that the steps of a waiting message run again."""
    do = ", ".join(['{ read = "json" }', *steps, '{ write = "json" }'])
    async with open_harness(f"{CONFIG}do = [{do}]\n{keys}", folder=folder, files=files) as shop:
        shop.bus.store.kept.max_bytes = 0
        if price is not None:
            set_price(shop.bus.config, price)
        yield shop


async def send(shop: Harness, body: str = ORDER) -> str:
    accepted = await shop.send("orders", body)
    await shop.settled()
    return accepted.id


def sent(shop: Harness, target: str = "out") -> list[Any]:
    return [json.loads(body, parse_float=str) for body in shop.targets[target].bodies]


async def stored(shop: Harness, uid: str) -> OpenMessage:
    return await shop.bus.store.query(message_with_answers, uid, shop.bus.store.bodies.file)


def time_of_rows(shop: Harness) -> str:
    return format_time(read_row_times(shop.bus.config)["products"])


def fail_once(shop: Harness, target: str = "api") -> None:
    shop.targets[target].answer("down", Reply(status=200, body=b"{}"), Reply(status=200, body=b"{}"))


@pytest.mark.parametrize(
    "stop",
    [ASK, f"{{ saga = [{ASK}] }}".replace(', into = "local.found"', ""), '{ resequence = "{body.n}", gap = "1m" }'],
)
async def test_a_step_before_a_stop_keeps_its_row_and_a_step_behind_it_gets_the_newest(
    tmp_path: Path, stop: str
) -> None:
    async with open_shop(tmp_path, store_in("before"), stop, store_in("after")) as shop:
        fail_once(shop)
        first = time_of_rows(shop)
        uid = await send(shop)
        assert not sent(shop)
        set_price(shop.bus.config, "2.00")
        await shop.advance(120)
        assert [(order["before"], order["after"]) for order in sent(shop)] == [("1.50", "2.00")]
        trace = (await stored(shop, uid)).trace
        assert decode_decision(trace)["lookups"] == {"products": [first, time_of_rows(shop)]}
        assert "lookup_rows" not in unpack_values(trace)


@pytest.mark.parametrize("before", [[], ['{ split = "body.rows" }']], ids=["message", "row of a split"])
async def test_a_refresh_in_the_middle_of_a_step_reaches_only_the_next_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: list[str]
) -> None:
    both = store_in("both", f'[{PRICE}, lookup("products", "b", null)]')
    find = LiveLookup.find

    def find_and_refresh(*arguments: Any, **keywords: Any) -> Any:
        found = find(*arguments, **keywords)
        sell(tmp_path, ("a", "Bolt", "2.00"), ("b", "Nut", "3.00"))
        refresh(shop.bus.config)
        return found

    monkeypatch.setattr(LiveLookup, "find", find_and_refresh)
    async with open_shop(tmp_path, *before, both, store_in("after")) as shop:
        await send(shop)
        assert [(order["both"], order["after"]) for order in sent(shop)] == [(["1.50", None], "2.00")]


async def test_a_row_that_was_missing_stays_missing_and_a_deleted_row_stays(tmp_path: Path) -> None:
    enrich = '{ enrich = "products", with = "{body.sku}", into = "body.product" }'
    async with open_shop(tmp_path, enrich, store_in("other", 'lookup("products", "b", "none")'), ASK) as shop:
        fail_once(shop)
        await send(shop)
        sell(tmp_path, ("b", "Nut", 3))
        refresh(shop.bus.config)
        await shop.advance(120)
        assert [(order["product"]["name"], order["other"]) for order in sent(shop)] == [("Bolt", "none")]


async def test_a_request_that_was_sent_is_not_skipped_by_newer_rows(tmp_path: Path) -> None:
    async with open_shop(tmp_path, f"""{{ ask = "api", into = "body.found", if = '{PRICE} < 2' }}""") as shop:
        fail_once(shop)
        await send(shop)
        set_price(shop.bus.config, "2.00")
        await shop.advance(120)
        await send(shop)
        assert ["found" in order for order in sent(shop)] == [True, False]


async def test_a_message_that_waits_for_its_turn_keeps_the_rows_of_its_order_key(tmp_path: Path) -> None:
    keys = 'order_by = "{body.sku}"'
    async with open_shop(tmp_path, store_in("price"), keys=keys) as shop:
        fail_once(shop, "out")
        await send(shop)
        await send(shop)
        set_price(shop.bus.config, "2.00")
        await send(shop)
        await shop.advance(120)
        assert [order["price"] for order in sent(shop)] == ["1.50", "1.50", "2.00"]


async def test_a_part_keeps_its_row_while_it_waits(tmp_path: Path) -> None:
    async with open_shop(tmp_path, '{ split = "body.rows" }', store_in("price"), ASK) as shop:
        fail_once(shop)
        await send(shop)
        set_price(shop.bus.config, "2.00")
        await shop.advance(120)
        assert [row["price"] for row in sent(shop)] == ["1.50"]


@pytest.mark.parametrize("step", ['{ map = "row" }', store_in("price")])
async def test_rows_that_share_a_part_record_the_time_of_their_lookup(tmp_path: Path, step: str) -> None:
    text = CONFIG.replace('out.memory = "out"', 'out = { file = "out", name = "rows.txt", append = true }')
    steps = f'{{ read = "json" }}, {{ split = "body.rows" }}, {step}, {{ write = "json" }}'
    text += f"do = [{steps}]\n[map.row]\nprice = '{PRICE}'"
    async with open_harness(text, folder=tmp_path, real=["out"]) as shop:
        set_price(shop.bus.config, "1.50")
        await send(shop, json.dumps({"rows": [{"n": n, "sku": "A1"} for n in range(150)]}))
        query = "SELECT trace FROM message WHERE made = 'part'"
        [(trace,)] = await shop.bus.store.query(lambda db: db.execute(query).fetchall())
        decision = decode_decision(trace)
        assert (decision["rows"], decision["lookups"]) == (150, {"products": [time_of_rows(shop)]})


@pytest.mark.parametrize(
    "expression", [PRICE, f"default({PRICE}, 0)", 'lookup("products", body.sku, null) != null || body.n < 0']
)
async def test_a_message_is_not_accepted_until_its_lookup_has_rows(tmp_path: Path, expression: str) -> None:
    async with open_shop(tmp_path, store_in("price", expression), price=None) as shop:
        with pytest.raises(NotReady, match="products has not been read"):
            await send(shop)
        set_price(shop.bus.config, "1.50")
        await send(shop)
        assert sent(shop)[0]["price"]


async def test_a_waiting_message_of_an_older_configuration_gets_the_newest_rows(tmp_path: Path) -> None:
    async with open_shop(tmp_path, ASK, store_in("price")) as shop:
        fail_once(shop)
        await send(shop)
        await shop.apply_config(shop.bus.config.file.read_text().replace("body.price", "body.other"))
        shop.bus.planners._older.clear()
        set_price(shop.bus.config, "2.00")
        await shop.advance(120)
        assert [order["price"] for order in sent(shop)] == ["2.00"]


@pytest.mark.parametrize(("change", "state"), [("FROM product WHERE price > 0", "unmatched"), ("FROM product", "done")])
async def test_a_message_whose_query_is_replaced_before_it_had_rows_is_held(
    tmp_path: Path, change: str, state: str
) -> None:
    async with open_shop(tmp_path, ASK, store_in("price"), price=None) as shop:
        fail_once(shop)
        await send(shop)
        await shop.apply_config("# another\n" + shop.bus.config.file.read_text().replace("FROM product", change))
        set_price(shop.bus.config, "2.00")
        await shop.advance(120)
        assert await shop.bus.store.query(lambda db: db.execute("SELECT state FROM message").fetchall()) == [(state,)]


async def test_a_waiting_message_without_a_record_keeps_the_rows_in_its_configuration(tmp_path: Path) -> None:
    files = {"lookups/products.sql.csv": '"sku","name","price"\n"a","Bolt","1.10"\n'}
    async with open_shop(tmp_path, store_in("before"), ASK, store_in("after"), price=None, files=files) as shop:
        fail_once(shop)
        await send(shop)
        await shop.bus.store.write(
            lambda transaction: transaction.db.execute("UPDATE message SET trace = NULL").close()
        )
        set_price(shop.bus.config, "2.00")
        await shop.advance(120)
        assert [(order["before"], order["after"]) for order in sent(shop)] == [("1.10", "2.00")]


async def test_a_refresh_does_not_come_between_the_plans_of_one_preview(tmp_path: Path) -> None:
    async with open_shop(tmp_path, store_in("price")) as shop:
        row = await stored(shop, await send(shop))
        replanner = running_replanner(shop.bus)
        with previewing():
            before = replanner.plan(row)
            set_price(shop.bus.config, "2.00")
            assert replanner.plan(row).deliveries == before.deliveries
        with previewing():
            assert replanner.plan(row).deliveries != before.deliveries


async def test_an_explanation_says_when_a_lookup_has_newer_rows_than_the_message_used(tmp_path: Path) -> None:
    async with open_shop(tmp_path, store_in("price")) as shop:
        row = await stored(shop, await send(shop))

        async def is_named() -> bool:
            return any("newer rows" in line.text for line in (await explain(running_replanner(shop.bus), row)).lines)

        set_price(shop.bus.config, "1.50")
        assert not await is_named()
        set_price(shop.bus.config, "2.00")
        assert await is_named()


@pytest.mark.parametrize("key", ["body.group", "body.group.code"])
async def test_an_absent_key_finds_the_row_without_a_key_only_while_there_is_one(tmp_path: Path, key: str) -> None:
    async with open_shop(tmp_path, store_in("name", f'lookup("products", {key}).name')) as shop:
        await send(shop)
        sell(tmp_path, (None, "Other", 1))
        refresh(shop.bus.config)
        await send(shop)
        set_price(shop.bus.config, "2.00")
        await send(shop)
        assert [order["name"] for order in sent(shop)] == ["Other"]
        reasons = await shop.bus.store.query(lambda db: db.execute("SELECT reason FROM message").fetchall())
        assert ["group" in reason for (reason,) in reasons] == [True, False, True]


@pytest.mark.parametrize(("before", "after", "name"), [("a", None, "none"), (None, "a", "Other")])
async def test_a_waiting_message_keeps_what_its_absent_key_has_found(
    tmp_path: Path, before: str | None, after: str | None, name: str
) -> None:
    expression = 'default(lookup("products", body.group).name, "none")'
    async with open_shop(tmp_path, store_in("name", expression), ASK) as shop:
        sell(tmp_path, (before, "Other", 1))
        refresh(shop.bus.config)
        fail_once(shop)
        await send(shop)
        sell(tmp_path, (after, "Other", 1))
        refresh(shop.bus.config)
        await shop.advance(120)
        assert [order["name"] for order in sent(shop)] == [name]


async def test_a_message_whose_former_key_does_not_fit_the_newest_rows_is_held(tmp_path: Path) -> None:
    async with open_shop(tmp_path, ASK, store_in("price")) as shop:
        fail_once(shop)
        await send(shop)
        await shop.apply_config(shop.bus.config.file.read_text().replace('key = "sku"', 'key = "name"'))
        sell(tmp_path, ("a", "Bolt", 1), ("a", "Nut", 2))
        refresh(shop.bus.config)
        await shop.advance(120)
        states = await shop.bus.store.query(lambda db: db.execute("SELECT state FROM message").fetchall())
        assert states == [("quarantined",)]


async def test_the_used_rows_of_a_split_message_are_deleted_with_its_body(tmp_path: Path) -> None:
    async with open_shop(tmp_path, store_in("price"), '{ split = "body.rows" }') as shop:
        row = await stored(shop, await send(shop))
        await shop.bus.store.write(lambda transaction: delete_bodies(transaction, [row.row]))
        traces = await shop.bus.store.query(lambda db: db.execute("SELECT trace FROM message").fetchall())
        assert not [trace for (trace,) in traces if b"Bolt" in trace]
        assert decode_decision(traces[0][0])["lookups"] == {"products": [time_of_rows(shop)]}


async def test_a_part_records_the_time_of_the_rows_that_carry_has_used(tmp_path: Path) -> None:
    async with open_shop(tmp_path, f"""{{ split = "body.rows", carry = {{ price = '{PRICE}' }} }}""") as shop:
        await send(shop, '{"rows": [{"n": 1}, {"n": 2}]}')
        query = "SELECT trace FROM message WHERE made = 'part'"
        traces = await shop.bus.store.query(lambda db: db.execute(query).fetchall())
        assert [decode_decision(trace).get("lookups") for (trace,) in traces] == [
            {"products": [time_of_rows(shop)]}
        ] * 2


async def test_a_key_that_cannot_be_computed_does_not_find_the_row_without_a_key(tmp_path: Path) -> None:
    async with open_shop(tmp_path, store_in("name", 'lookup("products", int(body.sku)).name')) as shop:
        sell(tmp_path, (None, "Other", 1))
        refresh(shop.bus.config)
        await send(shop)
        states = await shop.bus.store.query(lambda db: db.execute("SELECT state FROM message").fetchall())
        assert states == [("quarantined",)]


async def test_an_absent_part_of_a_key_finds_a_row_that_a_refresh_has_brought(tmp_path: Path) -> None:
    text = CONFIG.replace('key = "sku"', 'key = ["sku", "name"]')
    text += """do = [{ read = "json" }, { map = "order" }, { write = "json" }]
    [map.order]
    prices = 'body.rows.map(row, lookup("products", [row.sku, row.name]).price)'"""
    async with open_harness(text, folder=tmp_path) as shop:
        set_price(shop.bus.config, "1.50")
        sell(tmp_path, ("a", "Bolt", 1), ("a", None, 2))
        refresh(shop.bus.config)
        await send(shop, '{"rows": [{"sku": "a"}, {"sku": "a", "name": "Bolt"}]}')
        assert sent(shop) == [{"prices": [2, 1]}]


@pytest.mark.parametrize(
    "step",
    [
        f"""{{ gather = '{{{PRICE}}}', until = {{ count = "1" }} }}""",
        f"""{{ gather = "all", until = {{ when = '{PRICE} > 1' }} }}""",
        f"""{{ resequence = "{{body.n}}", key = '{{{PRICE}}}', gap = "1m" }}""",
    ],
)
async def test_a_message_records_the_time_of_the_rows_that_its_group_has_used(tmp_path: Path, step: str) -> None:
    async with open_shop(tmp_path, step) as shop:
        uid = await send(shop)
        await shop.advance(120)
        assert len(sent(shop)) == 1
        assert decode_decision((await stored(shop, uid)).trace).get("lookups") == {"products": [time_of_rows(shop)]}
