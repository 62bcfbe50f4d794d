"""What happens to the bus beside its messages. An event checks its own effect, and raises Failure without it."""

import asyncio
import base64
import json
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import count, cycle
from pathlib import Path
from typing import Any

import aiohttp
from support.users import sign_in

from benchmarks.year.partners import LOOKUPS
from benchmarks.year.project import CANARY_FILE, USER, Edition
from benchmarks.year.site import FIRST_PRICE, Failure, Node, Site, wait_until
from benchmarks.year.traffic import Traffic
from esb.admin.store.config_history import requested_plan
from esb.config.dated_backups import dated_place, delete_oldest
from esb.config.loader import load
from esb.plugin.registry import load_plugins

PREVIEWED_MESSAGES = 50
KEPT_BACKUPS = 3
LONGEST_RETRY_S = 600.0
OUTAGE_TARGETS = {"http": "api_0", "sql": "database", "amqp": "events", "sftp": "uploads"}
PAGES = ("routes", "routes/orders_0", "targets/api_0", "messages", "held", "tables/customers.csv", "audit", "system")


class Events:
    """`counts` has the number of successes of each kind."""

    def __init__(self, site: Site, traffic: Traffic) -> None:
        self.counts: Counter[str] = Counter()
        self.backups: list[Path] = []
        self._site = site
        self._traffic = traffic
        self._first = site.nodes[0]
        self._edition = Edition()
        self._plugins = load_plugins()
        self._numbers = count(1001)
        self._outages = cycle(OUTAGE_TARGETS)
        self._tables = cycle([("customers.csv", "code", "C7", "name"), ("depots.csv", "key", "D7", "note")])

    # Each night

    async def pass_night(self) -> None:
        """The prices change, and the clock makes each lookup due."""
        price = next(self._numbers)
        await self._site.partners.database.execute("UPDATE product SET price = $1", price)
        self._site.clock.skip_night()
        for node in self._site.nodes:
            await _wait_for_price(node, price)
            self.counts["lookup refreshes"] += LOOKUPS
        self.counts["nights"] += 1

    async def wait_for_first_lookups(self) -> None:
        for node in self._site.nodes:
            await _wait_for_price(node, FIRST_PRICE)

    async def back_up(self) -> None:
        """Does what `esb backup --keep` does."""
        self.backups = []
        for node in self._site.nodes:
            folder = self._site.folder / "backups" / node.project.folder.name
            folder.mkdir(parents=True, exist_ok=True)
            place = dated_place(folder, self._site.clock.now())
            await node.post("/backup", place=str(place), dated=True)
            delete_oldest(place, KEPT_BACKUPS)
            self.backups.append(place)
        self.counts["backups"] += 1

    # Changes of the configuration

    async def preview_change(self) -> None:
        """Plans a change, which is then given up."""
        self._first.project.write(replace(self._edition, version=next(self._numbers)))
        try:
            plan = await self._first.get("/plan", last=PREVIEWED_MESSAGES)
        finally:
            self._first.project.write(self._edition)
        _require(bool(plan["changes"]), "the plan has no change")
        self.counts["previews"] += 1

    async def try_canary(self) -> None:
        candidate = replace(self._edition, version=next(self._numbers))
        for node in self._site.nodes:
            node.project.write(candidate, CANARY_FILE)
        await self._deploy(replace(self._edition, has_canary=True))

        async def has_compared() -> bool:
            await self._traffic.send_orders(4)
            return bool((await self._first.get("/canary"))["impact"]["looked"])

        await wait_until(has_compared, "a comparison by the canary")
        for node in self._site.nodes:
            await node.post("/canary/undo", reason="enough was seen")
            await node.post("/canary/acknowledge", reason="its results were right too")
        self.counts["canaries"] += 1

    async def roll_back(self) -> None:
        """Returns to the configuration without the canary."""
        for node in self._site.nodes:
            before = await _running_hash(node)
            await node.post("/rollback", reason="the trial is over")
            _require(await _running_hash(node) != before, "the rollback has changed nothing")
            node.project.write(self._edition)
        self.counts["rollbacks"] += 1

    async def rename_route(self) -> None:
        """Each name is new."""
        self._edition = Edition(version=next(self._numbers), renames=self._edition.renames + 1)
        await self._deploy(self._edition)
        names = [route["name"] for route in (await self._first.get("/status"))["routes"]]
        _require(f"sales_{self._edition.renames}" in names, "the route has its old name")
        self.counts["renames"] += 1

    async def _deploy(self, edition: Edition) -> None:
        """Applies without `esb plan`, whose process costs as much as the rest of a day."""
        for node in self._site.nodes:
            running = await asyncio.to_thread(load, node.process.table, self._plugins)
            node.project.write(edition)
            wanted = await asyncio.to_thread(load, node.process.table, self._plugins)
            await node.post("/apply", plan=requested_plan(running, wanted).hash, reason="a deployment")
        self.counts["applies"] += 1

    async def edit_table(self) -> None:
        table, key_column, key, column = next(self._tables)
        text = f"Edit {next(self._numbers)}"
        edit = {"op": "put", "cells": {key_column: key, column: text}}
        draft = (await self._first.post("/tables/edit", table=table, edits=[edit]))["draft"]
        await self._first.get("/tables/review", draft=draft["id"], last=PREVIEWED_MESSAGES)
        self.counts["previews"] += 1
        await self._first.post("/tables/apply", draft=draft["id"], revision=draft["revision"], reason="moved")

        async def is_in_use() -> bool:
            found = [await node.get("/tables/rows", table=table, q=text) for node in self._site.nodes]
            return all(rows["rows"] for rows in found)

        await wait_until(is_in_use, f"the edit of {table}")
        self.counts["table edits"] += 1

    async def change_secret(self) -> None:
        token = f"token-{next(self._numbers)}"
        for node in self._site.nodes:
            node.project.write_secret("token", token)

        async def is_in_use() -> bool:
            await self._traffic.send_orders(1)
            return self._site.partners.api.last_token == token

        await wait_until(is_in_use, "the new token")
        self.counts["changed secrets"] += 1

    # Faults and people

    async def suffer_outage(self) -> None:
        """One system is away until a delivery to it has failed."""
        system = next(self._outages)
        proxy = self._site.partners.proxies[system]

        async def has_failed() -> bool:
            return any(target["failing"] for target in await self._find_targets(OUTAGE_TARGETS[system]))

        proxy.refuse(True)
        proxy.cut()
        try:
            await self._traffic.send_round()
            await wait_until(has_failed, f"a failed delivery by {system}")
        finally:
            proxy.refuse(False)
        self._site.clock.skip(LONGEST_RETRY_S)
        await self._traffic.wait_for_arrivals()
        self.counts["outages"] += 1

    async def repair_dead_letter(self) -> None:
        order = self._traffic.new_order()
        refused = self._site.partners.api.refused
        refused.add(order["id"])
        await self._traffic.post("orders_0", json.dumps(order))

        async def is_dead() -> bool:
            return any(target["dead"] for target in await self._find_targets("api_0"))

        await wait_until(is_dead, "the dead letter")
        refused.clear()
        released = 0
        for node in self._site.nodes:
            released += (await node.post("/held/dead/release", all=True, reason="the customer exists now"))["released"]
        _require(released == 1, f"{released} dead letters were released")
        self.counts["repairs"] += 1

    async def _find_targets(self, name: str) -> list[Any]:
        """The status of a target at each node."""
        states = await asyncio.gather(*(node.get("/status") for node in self._site.nodes))
        return [target for state in states for target in state["targets"] if target["name"] == name]

    async def visit_page(self) -> None:
        """A person signs in, looks around, and never signs out."""
        url = self._first.admin_url
        async with aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser:
            await sign_in(browser, url, USER)
            for page in PAGES:
                async with browser.get(f"{url}/ui/{page}", allow_redirects=False) as response:
                    await response.read()
                _require(response.status == 200, f"the page {page} got {response.status}")
        self.counts["page sessions"] += 1


def _require(is_true: bool, failure: str) -> None:
    if not is_true:
        raise Failure(failure)


async def _running_hash(node: Node) -> str:
    return str((await node.get("/config"))["hash"])


async def _wait_for_price(node: Node, price: int) -> None:
    """Waits until the rows of each SQL lookup in the running bus have this price."""

    async def has_price(table: str) -> bool:
        download = await node.get("/tables/download", table=table, format="file")
        return f'"{price}"' in base64.b64decode(download["content"]).decode()

    for number in range(LOOKUPS):
        table = f"products_{number}.sql.csv"
        await wait_until(partial(has_price, table), f"the price {price} in {table}")
