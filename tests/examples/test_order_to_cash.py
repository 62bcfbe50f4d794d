"""The job "order to cash" of the manual meets refusals, lost responses and kills, with a mock of the ERP and with Tryton."""

import asyncio
import csv
import json
import re
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.bus_process import BusProcess, typed
from support.documents import blocks
from support.order_to_cash import messages
from support.order_to_cash.messages import ARTICLES, Order
from support.order_to_cash.mock_erp import MockErp
from support.order_to_cash.partners import CHARGE, SECRETS, Erp, Fault, Partners, erp_at, read_rows, refusal_of
from support.paths import ROOT
from support.servers.databases import sqlite_file
from support.servers.kafka import Kafka
from support.servers.tryton import running_tryton
from support.smtp_server import Postbox, smtp_server
from support.waiting import until

FILES = {block.file: block.text for block in blocks(ROOT / "docs" / "tasks" / "jobs" / "order-to-cash.md")}
PROCESS = FILES["routes.toml"]

NEW_CUSTOMER, NEW_SALE = "model.party.party.create", "model.sale.sale.create"
CONFIRM, PAYMENT = "model.sale.sale.confirm", "wizard.account.invoice.pay.execute"
PRICE = "model.product.template.read"
WRITES = (
    NEW_CUSTOMER, NEW_SALE, "model.sale.sale.quote", CONFIRM, CHARGE,
    "model.account.invoice.post", "wizard.account.invoice.pay.create", PAYMENT,
)  # fmt: skip
READS = (
    "model.party.party.search", "model.party.address.search", "model.product.product.search_read",
    "model.sale.sale.read", "model.account.invoice.search_read", PRICE, "model.product.product.read",
    "model.sale.sale.search_read",
)  # fmt: skip
FAULTS: dict[tuple[str, int], Fault] = {
    **{(step, 1): "refuse" for step in (*WRITES, *READS)},
    **{(step, 2): "cut" for step in WRITES},
    **{(step, 3): "drop" for step in (NEW_SALE, CHARGE, PAYMENT)},
    (PRICE, 4): "slow",
    (PRICE, 10): "busy",
    (PRICE, 11): "slow",
}

SHORT_WAITS = """
defaults.retry = "quick"
retry.quick = { transient = { first = "100ms", cap = "1s" }, throttled = { cap = "1s" } }
route.xml_orders.from = { settled = "100ms", every = "100ms" }
route.csv_orders.from = { settled = "100ms", every = "100ms" }
route.report.from.cron = "0 2 29 2 *"
target.logs.batch.wait = "200ms"
target.erp_new_customer.ask_first.after = "300ms"
target.erp_new_sale.ask_first.after = "300ms"
target.erp_payment.ask_first.after = "300ms"
target.erp.timeout = "10m"
"""
"""The environment of the run. The questions may come that early, since no request times out, and a killed bus only starts
again when the ERP is idle."""
WITHOUT_KAFKA = 'route.prices.from = { http = "POST /prices" }\nroute.stock.from = { http = "POST /stock" }\n'
TOPICS = {"prices": "erp.public.product_list_price", "stock": "erp.public.stock_move"}


class Company:
    """The bus with the process of the manual, its partners, and an operator."""

    def __init__(self, folder: Path, erp: Erp, kills: list[tuple[str, int]], postbox: Postbox) -> None:
        self.bus = BusProcess(folder, env={**SECRETS, "ESB_ENV": "run"})
        self.partners = Partners(erp, FAULTS | dict.fromkeys(kills, "kill"), self.bus)
        self.folder, self.erp, self.postbox = folder, erp, postbox
        self.shop = sqlite_file(folder / "shop.db")
        self.restarts = 0
        self.released: Counter[str] = Counter()

    def configure(self, kafka: Kafka | None) -> None:
        ports = dict.fromkeys(("8000", "9001", "9200"), self.partners.port) | {"2525": self.postbox.port}
        if kafka:
            ports["9092"] = int(kafka.address.rpartition(":")[2])
        self.bus.table.write_text(re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(ports.get(port[0], 0)), PROCESS))
        (self.folder / "contracts").mkdir(exist_ok=True)
        (self.folder / "contracts/rows@1.toml").write_text(FILES["contracts/rows@1.toml"])
        listener = f'bus.http = "127.0.0.1:{self.partners.hook_port}"\n'
        (self.folder / "routes.run.toml").write_text(listener + SHORT_WAITS + ("" if kafka else WITHOUT_KAFKA))

    async def operate_until(self, condition: Callable[[dict[str, Any]], bool], seconds: float) -> None:
        """Restarts and repairs until the status meets the condition. In a long run it looks less often."""

        async def operate() -> bool:
            await self._restart_if_killed()
            with suppress(aiohttp.ClientError, OSError):  # a kill can come at any time
                status = (await self.bus.ask("/status"))[1]
                await self._repair(status)
                return condition(status)
            return False

        try:
            await until(operate, condition.__name__, seconds=seconds, pause=seconds / 3000)
        except AssertionError as error:
            error.add_note(
                f"faults to come: {self.partners.faults}\n{(await self.command('status'))[1]}\n{self.bus.tail()}"
            )
            raise

    async def command(self, *words: str) -> tuple[int, str]:
        return await typed(self.folder, *words, "--env", "run")

    async def _restart_if_killed(self) -> None:
        if self.bus.process.poll() is not None:
            assert self.bus.process.returncode == -9, self.bus.tail()
            await until(lambda: not self.partners.working, "the ERP is idle", seconds=600)
            self.restarts += 1
            self.bus.start()

    async def _repair(self, status: dict[str, Any]) -> None:
        """The shop gets its tables late, so that prices are retried. Each held item must have the words of a planned
        refusal, or be the suspect of three kills."""
        targets = {target["name"]: target for target in status["targets"]}
        if targets["shop_prices"]["retrying"] and not self.shop.run("SELECT name FROM sqlite_schema"):
            self.shop.run(FILES["shop.sql"])
        for kind in ("quarantine", "parked"):
            for group in (await self.bus.ask(f"/held/{kind}"))[1]["groups"]:
                steps = [step for step in (*WRITES, *READS) if re.search(rf"{refusal_of(step)}\b", group["reason"])]
                assert steps or "poison" in group["reason"], group
                cause = steps[0] if steps else "three kills"
                self.partners.locked.pop(cause, None)
                self.released[cause] += group["count"]
                code, response = await self.bus.ask(f"/held/{kind}/release", {"group": group["group"]})
                assert code == 200, response

    async def report_changes(self, kafka: Kafka | None) -> None:
        for route, records in {"prices": messages.price_changes(), "stock": messages.stock_moves()}.items():
            if kafka:
                kafka.produce(TOPICS[route], [{"key": str(key), "value": value} for key, value in records])
                continue
            for _, value in records:
                await until(lambda route=route, value=value: self.partners.post(f"/{route}", value), pause=0.2)


def is_idle(status: dict[str, Any]) -> bool:
    waiting = [route["open"] for route in status["routes"]] + [target["waiting"] for target in status["targets"]]
    return not any(waiting)


@asynccontextmanager
async def run_company(
    folder: Path, erp: Erp, orders: list[Order], kills: list[tuple[str, int]], kafka: Kafka | None = None
) -> AsyncIterator[Company]:
    """Gives the company when all orders are paid and the report is sent."""
    async with smtp_server() as postbox:
        company = Company(folder, erp, kills, postbox)
        company.configure(kafka)
        partners, changes = company.partners, len(messages.price_changes()) + len(messages.stock_moves())

        def all_is_done(status: dict[str, Any]) -> bool:
            accepted = sum(route["accepted"] for route in status["routes"] if route["name"] in TOPICS)
            has_ended = len(partners.logs) >= 2 * len(orders) and all(task.done() for task in partners.webhooks)
            return has_ended and accepted >= changes and is_idle(status) and not partners.locked

        def report_is_sent(status: dict[str, Any]) -> bool:
            return bool(postbox.envelopes) and is_idle(status)

        async with partners.serving(), company.bus.running(partners.hook_port), asyncio.TaskGroup() as tasks:
            messages.write_orders(folder / "new", orders)
            (folder / "new").rename(folder / "in")
            tasks.create_task(company.report_changes(kafka))
            await company.operate_until(all_is_done, seconds=300 + 30 * len(orders))
            (folder / "now.json").write_text("{}")
            await company.command("send", "report", "now.json")
            await company.operate_until(report_is_sent, seconds=300)
            yield company


async def check_erp(erp: Erp, orders: list[Order]) -> None:
    codes = {party["id"]: party["code"] for party in await read_rows(erp, "party.party", "code")}
    customers = sorted(code for code in codes.values() if code.startswith("C-"))
    assert customers == sorted({order.customer for order in orders})
    sales = await read_rows(erp, "sale.sale", "reference", "party", "state", "invoices")
    found = sorted((sale["reference"], codes[sale["party"]], sale["state"], len(sale["invoices"])) for sale in sales)
    assert found == sorted((order.number, order.customer, "processing", 1) for order in orders)
    invoices = await read_rows(erp, "account.invoice", "total_amount", "state", "payment_lines")
    paid = [
        (Decimal(row["total_amount"]["decimal"]) * 100, row["state"], len(row["payment_lines"])) for row in invoices
    ]
    assert sorted(paid) == sorted((order.cents, "paid", 1) for order in orders)


def check_others(company: Company, orders: list[Order]) -> None:
    charges = [(charge["metadata"]["order"], charge["amount_received"]) for charge in company.partners.charges.values()]
    assert sorted(charges) == sorted((order.number, order.cents) for order in orders)
    numbered = list(enumerate(ARTICLES, 1))
    prices = [f"{code}|{messages.price_of(number, messages.CHANGES)}" for number, code in numbered]
    assert company.shop.run("SELECT article, price FROM price ORDER BY article") == prices
    stock = [f"{code}|{100 * number}" for number, code in numbered]
    assert company.shop.run("SELECT article, quantity FROM stock ORDER BY article") == stock
    outcomes = sorted((order.number, state) for order in orders for state in ("confirmed", "paid"))
    receipts = [json.loads(file.read_text()) for file in (company.folder / "out").glob("*.json")]
    for documents in (company.partners.logs.values(), receipts):
        assert sorted((document["order"], document["state"]) for document in documents) == outcomes
    (attachment,) = company.postbox.mail().iter_attachments()
    report = csv.DictReader(attachment.get_payload(decode=True).decode().splitlines())
    assert sorted(row["order"] for row in report) == sorted(order.number for order in orders)


async def check_run(
    folder: Path, erp: Erp, orders: list[Order], kills: list[tuple[str, int]], kafka: Kafka | None = None
) -> None:
    async with run_company(folder, erp, orders, kills, kafka) as company:
        print(f"requests: {dict(company.partners.requests)}\nreleased: {dict(company.released)}")
        await check_erp(erp, orders)
        check_others(company, orders)
        assert (company.partners.faults, company.restarts) == ({}, len(kills))
        assert company.released.keys() >= {*WRITES, *READS}
        assert (await company.bus.ask("/held/dead"))[1]["groups"] == []
        assert await company.bus.balanced()


@pytest.mark.slow
async def test_each_order_is_confirmed_and_paid_once_in_a_mock_of_the_erp(tmp_path: Path) -> None:
    kills = [(NEW_SALE, 5), (PAYMENT, 5)]
    await check_run(tmp_path, MockErp(ARTICLES).call, messages.make_orders(6, customers=2), kills)


@pytest.fixture
def tryton() -> Iterator[str]:
    with running_tryton(ARTICLES) as url:
        yield url


@pytest.mark.soak
@pytest.mark.postgres
async def test_each_order_is_confirmed_and_paid_once_in_tryton(tmp_path: Path, tryton: str, kafka: Kafka) -> None:
    for topic in TOPICS.values():
        kafka.make_topic(topic, partitions=2)
    kills = [
        (NEW_CUSTOMER, 6),
        (NEW_SALE, 40),
        (PAYMENT, 40),
        *((step, 10 * n) for n, step in enumerate(WRITES[1:], 2)),
    ]
    await check_run(tmp_path, erp_at(tryton), messages.make_orders(100, customers=10), kills, kafka)


def test_the_process_is_short_has_no_waiver_and_has_a_test_for_each_route() -> None:
    lines = PROCESS.splitlines()
    assert len(lines) <= 160
    assert [line for line in lines if len(line) > 120 or "waive" in line] == []
    tested = re.findall(r'^route = "(\w+)"', FILES["tests/process.toml"], re.MULTILINE)
    assert set(tested) == set(re.findall(r"^\[route\.(\w+)\]", PROCESS, re.MULTILINE))
