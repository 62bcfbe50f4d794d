"""`esb plan --upgrade` compares this version with what a store has really sent, and leaves the store as it is."""

import asyncio
import json
import re
import sqlite3
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from support.bus_process import ESB, BusProcess
from support.command_bus import CommandBus
from support.ports import free_port
from support.releases import LAST_RELEASE, RELEASE_1_0, unpack_source
from support.servers.gnupg import gnupg
from support.waiting import until

from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.open_checks import read_only_uri

pytestmark = pytest.mark.slow

OLD_MAIN = """
import os, esb.cli
assert esb.cli.__file__.startswith(os.environ["PYTHONPATH"])
esb.cli.main()
"""
HEAD = """esb = 2
[bus]
name = "shop"
hide = ["iban"]
ENCRYPT
[secrets]
store-key = "file:key"
field-key = "file:key"
[defaults]
owner = "sales@example.org"
[target.erp]
file = "erp"
[target.archive]
file = "archive"
"""
COMMON_JOBS = """
[target.api]
http = "POST PEER/orders/{body.id}"
id_header = "Idempotency-Key"
[target.bulk]
http = "POST PEER/bulk"
id_header = "Idempotency-Key"
batch = { count = 3, wait = "10ms" }
[target.find]
http = "GET PEER/customers/{body}"
do = [{ set = { "header.desk" = "'north'" } }]
[target.number]
counter = "invoices"
[target.rows]
file = "rows"
append = true
name = "rows.jsonl"
[map.stamped]
id = "body.id"
at = "string(now)"
token = "uuid()"
iban = "body.?iban.orValue('')"
[route.orders]
from = { memory = "orders" }
once = "{body.id}"
do = [
  { read = "json" }, { map = "stamped" }, { encrypt = ["body.iban"] },
  { set = { "header.kind" = "'order'" } }, { write = "json" },
]
to = ["erp", "api", "route:copies", "topic:order.created"]
[route.copies]
from = { route = true }
to = ["archive"]
[route.lines]
from = { memory = "lines" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n) * 2" } }, { write = "json" }]
to = ["bulk", "erp"]
[route.sized]
from = { memory = "sized" }
do = [{ read = "csv" }, { split = "rows", SIZE }, { set = { "body.n" = "int(body.n) * 3" } }, { write = "json" }]
to = ["rows"]
[route.invoices]
from = { memory = "invoices" }
do = [
  { read = "json" },
  { enrich = "find", with = "{body.id}", into = "body.customer" },
  { enrich = "number", with = "{body.id}", into = "body.number" },
  { enrich = "route:prices", with = "{body}", into = "body.price" }, { write = "json" },
]
to = ["erp"]
[route.prices]
from = [{ memory = "prices", reply = "from:route:prices" }, { route = true }]
do = [{ read = "json" }, { reply = '{ {"price": body.id * 5} }' }]
[target.book]
http = "POST PEER/bookings"
id_header = "Idempotency-Key"
[target.cancel]
http = "POST PEER/cancellations"
id_header = "Idempotency-Key"
[route.trips]
from = { memory = "trips" }
do = [
  { read = "json" }, { tap = "archive" },
  { saga = [{ ask = "book", undo = "cancel" }, { ask = "api" }], into = "body.booked" }, { write = "json" },
]
to = [{ target = "book", response = "route:copies" }]
[route.gathered]
from = { memory = "gathered" }
do = [
  { read = "json" }, { split = "body.lines" }, { set = { "body.n" = "body.n + 7" } }, { gather = "split" },
  { set = { "body" = '{"lines": body, "at": string(now)}' } }, { write = "json" },
]
to = ["erp"]
"""
JOBS = [
    ("orders", '{"id": 1, "iban": "DE02120300000000202051"}'),
    ("orders", '{"id": 2}'),
    ("lines", "n\n1\nbad\n3\n4\n"),
    ("sized", "n\n1\n2\nbad\n4\n5\n"),
    ("invoices", '{"id": 7}'),
    ("trips", '{"id": 9}'),
    ("prices", '{"id": 8}'),
    ("gathered", json.dumps({"lines": [{"n": n} for n in range(1, 13)]})),  # enough to be stored together
]
COMPARED = len(JOBS) + 1
"""The messages of the jobs, and the response that one of them gets."""
_UNFINISHED = "SELECT count(*) FROM message WHERE state = 'open'"


class Shop(CommandBus):
    def __init__(self, folder: Path, routes: str, *, is_encrypted: bool = False) -> None:
        self.port = free_port()
        head = HEAD.replace("ENCRYPT", 'encrypt = "secret:store-key"' if is_encrypted else "")
        (folder / "key").write_text("c2VjcmV0IGtleSBvZiB0aGlydHktdHdvIGJ5dGVzISE=")
        (folder / "key").chmod(0o600)
        super().__init__(folder, head + routes.replace("PEER", f"http://127.0.0.1:{self.port}"))

    @asynccontextmanager
    async def serving(self, source: Path | None = None, *words: str) -> AsyncIterator[None]:
        """Runs the release in `source`, or this version, with a system that answers every request."""

        async def answer(request: web.BaseRequest) -> web.Response:
            return web.json_response({"path": request.path})

        runner = web.ServerRunner(web.Server(answer), shutdown_timeout=0.2)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", self.port).start()
        command, env = (ESB, {}) if source is None else ([sys.executable, "-c", OLD_MAIN], {"PYTHONPATH": str(source)})
        try:
            async with BusProcess(self.folder, [*command, "run", *words], env).running() as bus:
                yield
                await asyncio.to_thread(bus.stop)
        finally:
            await runner.cleanup()

    async def send_all(self, messages: list[tuple[str, str]]) -> None:
        for route, body in messages:
            await asyncio.to_thread(self.accepted_by_any_release, route, body)
        await until(lambda: not any(map(self._count_unfinished, find_stores(self.folder / "var").values())))

    def _count_unfinished(self, store: Path) -> int:
        with closing(sqlite3.connect(read_only_uri(store / "esb.db"), uri=True)) as db:
            return int(db.execute(_UNFINISHED).fetchone()[0])

    def files(self) -> dict[Path, bytes]:
        paths = (path for path in (self.folder / "var").rglob("*") if path.is_file())
        return {path: b"" if path.name == "reserve" else path.read_bytes() for path in paths}

    def edit(self, *changes: tuple[str, str]) -> None:
        text = (self.folder / "routes.toml").read_text()
        for old, new in changes:
            assert old in text
            text = text.replace(old, new)
        (self.folder / "routes.toml").write_text(text)

    def impact(self, *words: str) -> Any:
        result = self.call("plan", "--upgrade", "--json", *words)
        impact = json.loads(result.stdout)["impact"]
        assert result.exit_code == bool(impact["counts"]["fails"]), result.output
        return impact

    def text(self, *words: str) -> str:
        result = self.call("plan", "--upgrade", *words)
        assert result.exit_code == 0, result.output
        return result.output


def effects(impact: Any) -> set[tuple[str, str]]:
    return {(group["route"], group["effect"]) for group in impact["groups"]}


@pytest.fixture(scope="module")
def jobs_store(tmp_path_factory: pytest.TempPathFactory) -> Shop:
    async def fill() -> None:
        async with shop.serving():
            await shop.send_all(JOBS)

    shop = Shop(tmp_path_factory.mktemp("jobs"), COMMON_JOBS.replace("SIZE", "size = 2"))
    asyncio.run(fill())
    return shop


@pytest.fixture
def jobs(jobs_store: Shop) -> Iterator[Shop]:
    """A stopped bus of this version that has done the common jobs. An edit stands for another result of its code."""
    text = (jobs_store.folder / "routes.toml").read_text()
    yield jobs_store
    (jobs_store.folder / "routes.toml").write_text(text)


def test_times_ids_counters_and_encrypted_fields_make_no_difference(jobs: Shop) -> None:
    impact = jobs.impact()
    assert (impact["groups"], impact["looked"], impact["same"]) == ([], COMPARED, COMPARED)
    assert [line.split(":")[0] for line in impact["left_out"]] == ["receiving", "sending"]
    assert f"not everything was compared; routing and content stay the same for {COMPARED} messages\n" in jobs.text()


@pytest.mark.parametrize(
    ("old", "new", "route", "effect"),
    [
        ('id = "body.id"', 'id = "body.id + 1"', "orders", "go to erp with different content"),
        ('id = "body.id"', 'id = "body.id + 1"', "orders", "go to archive with different content"),
        ('id = "body.id"', 'id = "body.id + 1"', "orders", "go to topic:order.created with different content"),
        ("orders/{body.id}", "orders/{body.id + 1}", "orders", "differ in the address to api"),
        ("'order'", "'other'", "orders", "differ in headers to archive"),
        ('["erp", "api",', '["erp",', "orders", "no longer go to api"),
        ("int(body.n) * 2", "int(body.n) * 9", "lines", "go to bulk with different content"),
        ("int(body.n) * 2", "body.n == 'bad' ? 0 : int(body.n) * 2", "lines", "no longer fail, and go to bulk, erp"),
        ("int(body.n) * 3", "body.n == '2' ? 0 : int(body.n) * 3", "sized", "go to rows with different content"),
        ("int(body.n) * 3", "int(body.n == '5' ? 'x' : body.n) * 3", "sized", "fail and be held"),
        ("customers/{body}", "customers/{body + 1}", "invoices", "differ in the address of a request to find"),
        ("'north'", "'south'", "invoices", "differ in headers of a request to find"),
        ("body.id * 5", "body.id * 6", "invoices", "go to erp with different content"),
        ("body.id * 5", "body.id * 6", "prices", "get a reply of route prices with different content"),
        ("body.n + 7", "body.n + 8", "gathered", "go to erp with different content"),
    ],
)
@pytest.mark.soak(ci_step=6)
def test_another_result_is_listed(jobs: Shop, old: str, new: str, route: str, effect: str) -> None:
    jobs.edit((old, new))
    found = effects(jobs.impact())
    assert any(name == route and text.startswith(effect) for name, text in found), found


def test_another_address_is_shown_with_both_values(jobs: Shop) -> None:
    jobs.edit(('id = "body.id"', 'id = "body.id + 10"'))
    assert any(f'    {{body.id}}: "1{number}", was "{number}"\n' in jobs.text() for number in (1, 2))


def test_one_row_of_a_part_counts_as_one_delivery(jobs: Shop) -> None:
    jobs.edit(("int(body.n) * 3", "body.n == '2' ? 0 : int(body.n) * 3"))
    assert jobs.impact()["targets"] == [{"name": "rows", "changed": 1, "added": 0, "removed": 0}]
    assert "    n: 0, was 6\n" in (text := jobs.text())
    assert "! the configuration on disk is not the one that ran last" in text


LENIENT = """
[route.counts]
from = { memory = "counts" }
do = [{ read = "json" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]
to = ["stock"]
[target.stock]
http = "POST PEER/stock"
"""


async def test_the_lines_to_write_are_printed_until_no_finding_blocks_and_nothing_is_held(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    shop = Shop(tmp_path, LENIENT)
    async with shop.serving(unpack_source(RELEASE_1_0, tmp_path_factory.mktemp("source"))):
        await shop.send_all([("counts", '{"n": 2.5}')])
    plan = partial(asyncio.to_thread, shop.call, "plan", "--upgrade")
    blocked = await plan()
    assert blocked.exit_code == 1
    assert re.search(r"routes.toml:\d+ \[target.stock] W302 .*\n  safe_to_repeat = false", blocked.output)
    shop.edit(("[target.stock]", "[target.stock]\nsafe_to_repeat = false"))
    held = await plan()
    assert held.exit_code == 1
    assert re.search(r"routes.toml:\d+ \[route.counts] W481 .* write decimal\(body\.n\)", held.output)
    waiver = held.output.partition("add:\n")[2].partition("next: ")[0].replace('""', '"meant"')
    shop.edit(("[route.counts]", f"{waiver}[route.counts]"))
    assert (await plan()).exit_code == 0


EMPTY_VALUES = """
[route.prices]
from = { memory = "prices" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n)" } }, { map = "price" }, { write = "json" }]
to = ["erp", "archive"]
[map.price]
net = "round(decimal(body.net), 2)"
gross = "body.gross * 1"
"""


async def test_the_fields_whose_empty_values_were_held_are_named(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    shop = Shop(tmp_path, EMPTY_VALUES)
    async with shop.serving(unpack_source(LAST_RELEASE, tmp_path_factory.mktemp("source"))):
        await shop.send_all([("prices", "n,net,gross\n1,2,3\n,2,3\n1,,3\n2,,3\n1,2,\n")])
    text = await asyncio.to_thread(shop.text)
    assert re.findall(r"route prices: (\S+) is now null .* held (\d) .* write (.*) \(warning", text) == [
        ("body.n", "1", "required(body.n)"),
        ("map.price.net", "2", "round(decimal(required(body.net)), 2)"),
    ]


def test_a_store_of_this_version_gets_no_notes_of_earlier_upgrades(jobs: Shop) -> None:
    """Between two releases the page already has the notes for the next one."""
    this_version = ".".join(version("esb").split(".")[:2])
    assert set(re.findall(r"From (\S+) to \S+, these notes may apply", jobs.text("--last", "0"))) <= {this_version}


def test_the_next_step_begins_with_a_backup(jobs: Shop) -> None:
    """The start converts the store, and the earlier version cannot open it afterwards."""
    assert "next: make a backup with the earlier version" in jobs.text("--last", "0")


async def test_the_notes_for_this_configuration_are_printed_with_their_keys(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    shop = Shop(tmp_path, COMMON_JOBS.replace("SIZE", "size = 2"))
    async with shop.serving(unpack_source("643adb00", tmp_path_factory.mktemp("source"))):
        await shop.send_all(JOBS[:1])
    text = await asyncio.to_thread(shop.text, "--last", "0")
    assert "From 0.7 to 0.8, these notes may apply" in text
    assert "From 0.5 to 0.6, these notes may apply" in text
    assert "takes one line. (target.rows.append)\n" in text
    assert "RabbitMQ stream" not in text


def test_a_hidden_value_is_not_shown(jobs: Shop) -> None:
    jobs.edit(('{ encrypt = ["body.iban"] },', ""))
    text = jobs.text() + json.dumps(jobs.impact())
    assert "iban: " in text
    assert "DE0212" not in text


def test_no_file_is_made_or_changed(jobs: Shop) -> None:
    jobs.edit(("int(body.n) * 2", "int(body.n) * 9"))
    with closing(sqlite3.connect(jobs.folder / "var" / "esb.db")) as db:  # its close removes the -wal and -shm files
        db.execute("SELECT 1 FROM node").fetchall()
    (jobs.folder / "var" / "pseudonyms.key").unlink(missing_ok=True)
    before = jobs.files()
    assert not any(path.name.endswith("-wal") for path in before)
    assert "n: 9, was 2" in jobs.text()
    assert jobs.files() == before


def test_nothing_compared_does_not_read_as_no_difference(jobs: Shop, tmp_path: Path) -> None:
    assert "no stored message to test the change with\nnext: " in jobs.text("--last", "0")
    text = jobs.text("--last", "1").replace("copies, ", "")  # its response may come before or after the last message
    assert "not compared: any message of the routes orders, lines, sized," in text
    result = Shop(tmp_path, "").call("plan", "--upgrade")
    assert (result.exit_code, "there is nothing to compare" in result.output) == (1, True)
    assert not (tmp_path / "var").exists()


def test_an_error_of_the_configuration_and_a_move_end_with_2(jobs: Shop) -> None:
    assert jobs.call("plan", "--upgrade", "--move", "erp=archive").exit_code == 2
    jobs.edit(('to = ["rows"]', 'to = ["nowhere"]'))
    result = jobs.call("plan", "--upgrade")
    assert (result.exit_code, "nowhere" in result.output) == (2, True)


UNKNOWN_RESULTS = """
[route.edited]
from = { memory = "edited" }
do = [{ read = "json" }, { set = { "body.version" = "1" } }, { write = "json" }]
to = ["erp"]
[route.unedited]
from = { memory = "unedited" }
do = [{ read = "json" }, { set = { "body.kept" = "true" } }, { write = "json" }]
to = ["erp"]
[route.pairs]
from = { memory = "pairs" }
do = [{ read = "json" }, { gather = "{body.key}", until = { count = "2", max_age = "1h" } }, { write = "json" }]
to = ["erp"]
[route.repeats]
from = { memory = "repeats" }
once = "{body.id}"
duplicate = "drop"
do = [{ read = "json" }]
to = ["erp"]
[route.unsaved]
from = { memory = "unsaved" }
do = [{ read = "csv" }, { split = "rows", keep = "undelivered" }, { write = "json" }]
to = ["erp"]
[route.random]
from = { memory = "random" }
do = [{ read = "json" }, { set = { "body.lot" = "lot()" } }, { write = "json" }]
to = ["erp"]
[route.long]
from = { memory = "long" }
do = [{ read = "csv" }, { split = "rows", size = 300 }, { write = "json" }]
to = ["rows"]
[target.rows]
file = "rows"
append = true
name = "rows.jsonl"
"""


RANDOM_PLUGIN = """
import secrets
from esb import hook

@hook
def esb_functions():
    return {"lot": lambda: secrets.token_hex(16)}
"""


async def test_each_result_that_is_not_compared_is_named_with_its_reason(tmp_path: Path) -> None:
    shop = Shop(tmp_path, UNKNOWN_RESULTS)
    shop.edit(("[bus]", '[bus]\nplugins = "plugins"'))
    (tmp_path / "plugins").mkdir(mode=0o755)
    (tmp_path / "plugins" / "lots.py").write_text(RANDOM_PLUGIN)
    twice = [("pairs", '{"key": 1}'), ("repeats", '{"id": 1}')] * 2
    async with shop.serving():
        await shop.send_all([("edited", "{}"), ("random", "{}"), ("unedited", "{}"), ("unsaved", "n\n1\n"), *twice])
        await shop.send_all([("long", "n\n" + "".join(f"{n}\n" for n in range(700)))])
        shop.edit(('"body.version" = "1"', '"body.version" = "2"'))
        applied = await asyncio.to_thread(shop.call, "apply", "--yes")
        assert applied.exit_code == 0, applied.output
    impact = await asyncio.to_thread(shop.impact)
    assert (impact["groups"], impact["cut"]) == ([], 1)
    assert impact["left_out"][2:] == [
        "any message of the routes edited, unsaved, random",
        "route edited, in 1 message: an earlier configuration has made another result",
        "route pairs, in 2 messages: the result of a gather or resequence depends on other messages",
        "route random, in 1 message: a step gives another result each time",
        "route repeats, in 1 message: it was a duplicate",
        'route unsaved, in 1 message: a row is not stored: it is pruned, or the split has keep = "undelivered"',
    ]
    shop.edit(('"body.kept" = "true"', '"body.kept" = "false"'))
    assert effects(await asyncio.to_thread(shop.impact)) == {("unedited", "go to erp with different content")}


PARKED = """
[route.parked]
from = { memory = "parked" }
unmatched = "park"
do = [{ read = "json" }]
cases = [{ name = "urgent", when = "body.rush == 7", to = ["erp", "archive"] }]
"""


async def test_a_parked_message_that_would_be_quarantined_is_a_difference(tmp_path: Path) -> None:
    shop = Shop(tmp_path, PARKED)
    async with shop.serving():
        await shop.send_all([("parked", '{"rush": "X"}')])
    assert (await asyncio.to_thread(shop.impact))["same"] == 1
    shop.edit(("== 7", "== true"))
    [(_, effect)] = effects(await asyncio.to_thread(shop.impact))
    assert effect.startswith("fail and be held (M770 ")


ENCRYPTED = """
[target.bank]
file = "bank"
do = [{ pgp_encrypt = "secret:bank" }]
[route.payments]
from = { memory = "payments" }
to = ["bank", "archive"]
"""


@pytest.mark.gnupg
async def test_a_body_that_is_encrypted_anew_each_time_is_named_and_makes_no_difference(tmp_path: Path) -> None:
    shop = Shop(tmp_path, ENCRYPTED)
    shop.edit(("[secrets]", '[secrets]\nbank = "file:bank.asc"'))
    with gnupg() as peer:
        (tmp_path / "bank.asc").write_text(peer.public("bank"))
    async with shop.serving():
        await shop.send_all([("payments", "100 EUR")])
    impact = await asyncio.to_thread(shop.impact)
    assert impact["groups"] == []
    assert impact["left_out"][2:] == [
        "route payments, in 1 message: the content for bank is encrypted or signed anew each time"
    ]


CHANGED_BY_RELEASES = """
[route.flags]
from = { memory = "flags" }
do = [{ read = "json" }]
cases = [{ name = "on", when = "body.flag == true", to = ["erp"] }, { name = "off", otherwise = true, to = ["archive"] }]
[route.unmatched]
from = { memory = "unmatched" }
do = [{ read = "json" }]
cases = [{ name = "any", when = "body.id > 0", to = ["erp"] }]
"""
RELEASES = {
    "fb63c12d": {("flags", "go to erp, not to archive")},
    "8ab15b27": set(),
}
"""The differences between each release and this version."""


@pytest.mark.parametrize(
    ("commit", "is_encrypted", "words"),
    [
        ("fb63c12d", True, ("--workers", "2")),
        pytest.param("fb63c12d", True, (), marks=pytest.mark.soak),
        pytest.param("8ab15b27", False, ("--workers", "2"), marks=pytest.mark.soak),
        pytest.param("fb63c12d", False, ("--workers", "2"), marks=pytest.mark.soak),
        pytest.param("8ab15b27", True, (), marks=pytest.mark.soak),
    ],
)
async def test_the_store_of_a_release_is_compared_while_it_runs_and_after_its_stop(
    tmp_path_factory: pytest.TempPathFactory, commit: str, is_encrypted: bool, words: tuple[str, ...]
) -> None:
    source = unpack_source(commit, tmp_path_factory.mktemp(commit))
    routes = COMMON_JOBS.replace(", SIZE", "" if commit == "fb63c12d" else ", size = 2") + CHANGED_BY_RELEASES
    shop = Shop(tmp_path_factory.mktemp("shop"), routes, is_encrypted=is_encrypted)
    messages = [*JOBS, ("flags", '{"flag": 1}'), ("flags", '{"flag": true}')]
    async with shop.serving(source, *words):
        await shop.send_all(messages)
        while_running = await asyncio.to_thread(shop.json, "plan", "--upgrade")
    before = shop.files()
    assert await asyncio.to_thread(shop.json, "plan", "--upgrade") == while_running
    assert shop.files() == before
    impact = while_running["impact"]
    assert effects(impact) == RELEASES[commit]
    assert (impact["looked"], impact["same"]) == (COMPARED + 2, COMPARED + 2 - len(RELEASES[commit]))
    assert impact["left_out"][2:] == ["any message of route unmatched"]
    assert ("From 0.4 to 0.5" in {note["section"] for note in while_running["notes"]}) == (commit == "fb63c12d")
    assert any(" W321 " in line for line in while_running["warnings"])


WHOLE_LISTS = """
[target.list]
sql = "sqlite:///shop.db"
table = "list"
replace = "all"
[route.list]
from = { memory = "list" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]
to = ["list"]
"""


async def test_a_list_that_was_held_for_a_bad_row_makes_no_difference(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.execute("CREATE TABLE list (n INTEGER)")
    shop = Shop(tmp_path, WHOLE_LISTS)
    async with shop.serving():
        await shop.send_all([("list", "n\n1\nx\n3\n")])
    assert effects(await asyncio.to_thread(shop.impact)) == set()
