"""Nobody can tell rows in parts from single rows: the same files, faults and commands give the same results.

Each seed runs twice, once with parts and once with `size = 1`. Every response and every delivery is compared.
"""

import json
import random
import re
import sqlite3
from contextlib import closing, suppress
from functools import partial

import pytest
from esb_plugins.adapters.sql.target import TableTarget
from support.encryption import encrypting

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.request_parsing import NotFound
from esb.admin.serializers import to_plain
from esb.config.group_key import GROUP_KEY_FILE
from esb.errors import EsbError, MaybeSent, Unavailable
from esb.message import ids
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
id_column = "delivery_id"
[target.latest]
sql = "sqlite:///shop.db"
table = "latest"
upsert = "sku"
[target.log]
file = "out"
name = "rows.txt"
append = true
order_by = "all"
[target.api]
memory = "api"
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv" }, { split = "rows", size = SIZE, OPTIONS }, { map = "row" }, { write = "json" }]
"""
KEYS = 'keys = { sku = "{body.sku}" }'
CASES = """cases = [
  { name = "few", when = "body.n < 45", to = ["db"] },
  { name = "none", when = "body.n == 45", to = ["api"] },
  { name = "many", otherwise = true, to = ["latest", "log"] },
]"""
WAYS = {
    "table": (KEYS, 'to = ["db"]'),
    "upsert": (KEYS, 'to = ["latest"]'),
    "two targets": (KEYS, 'to = ["db", "log"]'),
    "cases": (KEYS, CASES),
    "once": (KEYS + ', once = "{body.sku}"', 'to = ["db", "latest"]'),
}
TABLES = """CREATE TABLE stock (sku TEXT, n INTEGER CHECK (n >= 0), delivery_id TEXT UNIQUE);
CREATE TABLE latest (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0))"""
BAD_CELLS = ("1,1", "many", "-1")
"""The reader, the map and the database each refuse one of these."""
FIGURES = ("/status", "/summary", "/account", "/traffic", "/report", "/quality")
"""Requests that only count, and so divide no part."""
TIME = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.+]+")
OF_THE_MACHINE = {
    "ms",
    "seconds",
    "after",
    "node",
    "in_memory",
    "receipt",
    "seen",
    "pace",
    "position",
    "disk_free",
    "works",
    "failing",
}
"""Fields with durations, row numbers and random names, or that depend on which of two parallel outcomes came last."""


def make_file(dice, skus):
    """Returns a file with a few bad rows, and a few keys that come twice."""
    chosen = dice.sample(skus, dice.randint(40, 60))
    chosen += dice.sample(chosen, 2)
    dice.shuffle(chosen)
    cells = [dice.choice(BAD_CELLS) if dice.random() < 0.04 else dice.randrange(90) for _ in chosen]
    return "sku,n\n" + "".join(f"{sku},{cell}\n" for sku, cell in zip(chosen, cells, strict=True))


class FailingRows:
    """Lets the first attempt to write certain rows into a table fail, whether they come alone or with others."""

    def __init__(self, monkeypatch, errors):
        self._errors = errors
        self._failed = set()
        deliver = TableTarget.deliver
        deliver_pipelined = TableTarget.deliver_pipelined

        async def one(target, delivery):
            if error := self._find_error(delivery.id, delivery.content):
                raise error
            return await deliver(target, delivery)

        async def many(target, deliveries, results):
            if hasattr(deliveries, "ids"):  # a part, whose deliveries are made only for a target that needs them
                sent = zip(deliveries, deliveries.ids, deliveries.bodies, strict=True)
            else:
                sent = [(at, delivery.id, delivery.content) for at, delivery in deliveries.items()]
            errors = {at: error for at, name, body in sent if (error := self._find_error(name, body))}
            results.update(errors)
            others = {at: deliveries[at] for at in deliveries if at not in errors} if errors else deliveries
            if others:
                await deliver_pipelined(target, others, results)

        monkeypatch.setattr(TableTarget, "deliver", one)
        monkeypatch.setattr(TableTarget, "deliver_pipelined", many)

    def _find_error(self, name, body):
        error = self._errors.get(json.loads(body)["sku"])
        if error is None or name in self._failed:
            return None
        self._failed.add(name)
        return error("the row is locked")


class Day:
    """One run of a seed. `seen` gets all that a user can observe."""

    def __init__(self, harness, folder, text, seed):
        self.harness = harness
        self.folder = folder
        self.text = text
        self.dice = random.Random(seed)
        self.skus = [f"A{number}" for number in range(100)]
        self.files = []
        self.seen = []
        self.most_joined = 0
        self._hashes = [harness.bus.config.hash]

    async def ask(self, method, path, **fields):
        if method == "POST":
            fields |= {"actor": "ada", "reason": "a test"}
        try:
            response = to_plain(await find_endpoint(method, path).run(create_control_bus(self.harness.bus), fields))
        except EsbError as error:
            response = {"error": str(error)}
        if "links" in response:  # they come in the order of their first outcome
            response["links"].sort(key=lambda link: link["name"])
        self.seen.append((path, fields, self._comparable(response)))
        await self.harness.settled()
        return response

    def _comparable(self, value):
        if isinstance(value, dict):
            if (value.get("target"), value.get("state"), value.get("attempts")) == ("latest", "due", 0):
                value = value | {"due": None}  # behind a part it gets no time, because the part may have its key
            return {name: self._comparable(item) for name, item in value.items() if name not in OF_THE_MACHINE}
        if isinstance(value, list):
            return [self._comparable(item) for item in value]
        if isinstance(value, str):
            value = TIME.sub("TIME", value.replace(str(self.folder), "FOLDER"))
            return re.sub("|".join(f"{name[:6]}[0-9a-f]*" for name in self._hashes), "HASH", value)
        return value

    async def count_joined(self):
        query = "SELECT total(rows) FROM joined"
        return await self.harness.bus.store.query(lambda db: db.execute(query).fetchone()[0])

    async def load(self):
        ids._random_bits[:] = [len(self.files)] * 100
        self.files.append((await self.harness.send("stock", make_file(self.dice, self.skus))).id)
        await self.harness.settled()
        self.most_joined = max(self.most_joined, await self.count_joined())

    async def count(self):
        before = await self.count_joined()
        for path in FIGURES:
            await self.ask("GET", path)
        await self.ask("GET", "/held/{kind}", kind="held")
        assert await self.count_joined() == before

    def pick_row(self):
        return ids.NumberedUids(self.dice.choice(self.files), "part").uid(self.dice.randint(1, 40))

    async def show_row(self):
        await self.ask("GET", "/messages/{id}", id=self.pick_row(), body=True)

    async def trace_row(self):
        await self.ask("GET", "/trace/{id}", id=self.pick_row())

    async def show_file(self):
        await self.ask("GET", "/messages/{id}", id=self.dice.choice(self.files))

    async def search(self):
        query = self.dice.choice(
            [f"sku={self.dice.choice(self.skus)}", self.dice.choice(self.skus), self.pick_row()[-8:]]
        )
        await self.ask("GET", "/search", q=query)

    async def list_newest(self):
        await self.ask("GET", "/messages", limit=self.dice.randint(1, 30))

    async def list_waiting(self):
        await self.ask("GET", "/waiting", limit=5)

    async def erase(self):
        await self.ask("POST", "/subject/erase", subject=f"sku={self.dice.choice(self.skus)}")

    async def replay_row(self):
        await self.replay(kind="delivered", ids=[f"{self.pick_row()}.{self.dice.choice(['db', 'latest'])}"])

    async def replay_target(self):
        await self.replay(kind="delivered", target="db", all=True)

    async def release(self):
        await self.replay(kind="dead", all=True)

    async def export(self):
        await self.ask("POST", "/subject/export", subject=f"sku={self.dice.choice(self.skus)}")

    async def change_map(self):
        self.text = self.text.replace("n = '", f'n = \'(body.sku.endsWith("{self.dice.randrange(10)}") ? 1 : 0) + ')
        await self.harness.apply_config(self.text)
        self._hashes.append(self.harness.bus.config.hash)

    async def update_waiting(self):
        await self.change_map()
        for target in ("db", "latest"):
            await self.ask("POST", "/waiting/update", target=target)

    async def process_again(self):
        await self.change_map()
        await self.ask("GET", "/process-again", route="stock")
        await self.replay("/process-again", route="stock")

    async def replay(self, path="/replays", **fields):
        name = f"r{len(self.seen)}"
        began = self.harness.clock.now()
        await self.ask("POST", path, name=name, **fields)
        progress = partial(find_endpoint("GET", "/replays/{name}").run, create_control_bus(self.harness.bus))
        with suppress(NotFound):  # nothing was selected
            while (await progress({"name": name}))["phase"] == "running":
                await self.harness.advance(1)
        # The number of these seconds depends on the machine, and the ID of the next file has the time.
        await self.harness.advance(began + 90 - self.harness.clock.now())
        await self.ask("GET", "/replays/{name}", name=name)

    async def load_during_pause(self):
        target = self.dice.choice(["db", "latest", "log"])
        await self.ask("POST", "/pause", scope="target", name=target)
        await self.load()
        await self.count()
        for command in self.dice.sample(
            [self.show_row, self.search, self.list_waiting, self.erase, self.update_waiting], 2
        ):
            await command()
        await self.ask("POST", "/resume", scope="target", name=target)

    async def live(self):
        commands = [self.show_row, self.trace_row, self.show_file, self.search, self.list_newest, self.erase]
        commands += [self.replay_row, self.replay_target, self.release, self.process_again, self.export]
        for load in (self.load, self.load_during_pause):
            await load()
            await self.count()
            await self.harness.advance(30)
            for command in self.dice.sample(commands, 3):
                await command()
        await self.harness.advance(30)
        await self.count()
        for file in self.files:
            for number in self.dice.sample(range(1, 41), 4):
                await self.ask("GET", "/messages/{id}", id=ids.NumberedUids(file, "part").uid(number), body=True)
        await self.ask("GET", "/messages", limit=200)
        self.seen.append(("targets", {}, self.read_targets()))

    def read_targets(self):
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            tables = [sorted(db.execute(f"SELECT * FROM {name}")) for name in ("stock", "latest")]
        appended = [file.read_text() for file in self.folder.glob("out/rows.txt")]
        return tables, appended, sorted(delivery.id for delivery in self.harness.targets["api"].taken)


async def run_day(folder, way, seed, size):
    folder.mkdir()
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript(TABLES)
    options, recipients = WAYS[way]
    text = CONFIG.replace("SIZE", str(size)).replace("OPTIONS", options) + recipients
    text = encrypting(text, folder) if seed % 3 == 2 else text
    dice = random.Random(seed)
    errors = {f"A{dice.randrange(100)}": error for error in (Unavailable, MaybeSent)}
    with pytest.MonkeyPatch.context() as monkeypatch:
        FailingRows(monkeypatch, errors)
        async with open_harness(text, folder=folder, real=["db", "latest", "log"]) as harness:
            (harness.bus.store.folder / GROUP_KEY_FILE).write_bytes(b"the same in both runs")
            day = Day(harness, folder, text, seed)
            await day.live()
    ids._random_bits.clear()
    return day


def list_differences(first, second, path=""):
    if isinstance(first, dict) and isinstance(second, dict):
        for name in first | second:
            yield from list_differences(first.get(name), second.get(name), f"{path}.{name}")
    elif isinstance(first, list | tuple) and isinstance(second, list | tuple) and len(first) == len(second):
        for at, pair in enumerate(zip(first, second, strict=True)):
            yield from list_differences(*pair, f"{path}[{at}]")
    elif first != second:
        yield path, first, second


QUICK = [("upsert", 1)]
OTHER_SEEDS = [("cases", 3), ("once", 2), *((way, seed) for way in WAYS for seed in range(4, 24))]
MORE = [pytest.param(way, seed, marks=pytest.mark.soak) for way, seed in OTHER_SEEDS]


@pytest.mark.slow
@pytest.mark.parametrize(("way", "seed"), QUICK + MORE)
async def test_parts_give_the_same_deliveries_and_responses_as_single_rows(tmp_path, way, seed):
    joined = await run_day(tmp_path / "joined", way, seed, size=random.Random(seed).choice([12, 500]))
    single = await run_day(tmp_path / "single", way, seed, size=1)
    assert (joined.most_joined > 0, single.most_joined) == (True, 0)
    differences = [
        (with_parts[:2], *difference)
        for with_parts, without in zip(joined.seen, single.seen, strict=True)
        for difference in list_differences(with_parts[2], without[2])
    ]
    assert not differences, "\n".join(str(difference)[:400] for difference in differences[:10])
