"""Under steady traffic no table of the store grows for ever (R10)."""

import json
import sqlite3
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import pytest
from support.held_items import release_deliveries
from support.late_doubts import late_doubts  # noqa: F401
from support.subject_bus import call

from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.request_parsing import NotFound
from esb.config.loader import load
from esb.engine.mounts.known_mounts import KnownMounts
from esb.engine.mounts.mount_table import Mount
from esb.engine.store import notice_table, old_records
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import list_deliveries
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.ages import inherit_age
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.retention import count_used_bytes
from esb.engine.store.startup import count_crashes
from esb.features.caller_limits.counts import CallerCounts
from esb.features.cluster.store import broker_sent, cluster_keys
from esb.features.cluster.store.cluster_keys import ClusterKey
from esb.features.drafts import queries
from esb.features.tables import history
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, write_config

HOUR, DAY = 3600.0, 86400.0
ROUND_S, ROUNDS_A_YEAR = 73 * DAY, 5
UNUSED_TABLES = {"timer", "conversion", "store_key"}
"""An encrypted store has one row in `store_key`; `conversion` has one while it is converted."""
BEGIN = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
CONFIG = f"""{BEGIN}retain = {{ dead = "30d" }}
[target.erp]
memory = "erp"
[target.faulty]
memory = "faulty"
[target.catalogue]
http = "GET http://127.0.0.1:1/products/{{body}}"
[target.old]
memory = "old"
[target.new]
memory = "new"
[target.both]
any_of = ["old", "new"]
by = "share:{{body.id}}"
shares = {{ new = "100%" }}
compare = true
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}, {{ enrich = "catalogue", with = "{{body.id}}", into = "body.product" }}, {{ write = "json" }}]
once = "{{header['id']}}"
keys = {{ order = "{{body.id}}" }}
to = ["both", "topic:order.created"]
[route.billing]
from = {{ topic = "order.*" }}
to = ["erp"]
[route.lines]
from = {{ memory = "lines" }}
do = [{{ read = "json" }}, {{ split = "body.lines" }}, {{ gather = "{{body.order}}", until = {{ idle = "1h" }} }}]
to = ["erp"]
[target.partner]
memory = "partner"
acknowledged_within = "1h"
[route.interchanges]
from = {{ memory = "interchanges" }}
do = [{{ read = "edifact" }}, {{ write = "edifact", counter = true }}]
to = ["partner"]
[route.people]
from = {{ memory = "people" }}
do = [{{ read = "json" }}]
keys = {{ person = "{{body.id}}", payer = "{{body.id}}" }}
to = ["erp"]
[route.guesses]
from = {{ memory = "guesses" }}
do = [{{ read = "csv" }}, {{ write = "json" }}]
to = ["erp"]
[target.prices]
http = "PUT http://127.0.0.1:1/prices/{{header['id']}}"
order_by = "none"
[route.prices]
from = {{ memory = "prices" }}
to = ["prices"]
[target.rows]
file = "out"
name = "rows.txt"
append = true
[route.rows]
from = {{ memory = "rows" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["rows"]
[route.faults]
from = {{ memory = "faults" }}
to = ["faulty"]
[route.turns]
from = {{ memory = "turns" }}
order_by = "{{header['id']}}"
to = ["faulty"]
"""


def count_rows(db: sqlite3.Connection) -> dict[str, int]:
    """The records of retention itself are counted apart: they begin in the third year, and then stay for two."""
    tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
    rows = {name: name for name in tables} | {"action": "action WHERE what <> 'retention'"}
    rows["retention"] = "action WHERE what = 'retention'"
    # Entries move between these two tables by chance, and a deletion is first noted in the small one.
    entries = "SELECT prefix, message FROM"
    rows["hashed_uid"] = f"({entries} hashed_uid UNION {entries} recent_uid EXCEPT {entries} recent_uid WHERE is_gone)"
    del rows["recent_uid"]
    return {name: db.execute(f"SELECT count(*) FROM {source}").fetchone()[0] for name, source in rows.items()}


def write_side_records(transaction: Transaction, name: str) -> None:
    """Writes the rows of a cluster and a crash, with the functions that these use."""
    sent = [number for number, *_ in broker_sent.read_receipts(transaction.db)]
    broker_sent.add_receipts(transaction, [("other node", msgspec.msgpack.encode([]))], sent)
    cluster_keys.claim_keys(transaction, [ClusterKey("once:orders:", name, "node", b"", transaction.now + 7 * DAY)])
    inherit_age(transaction, name, 1)
    count_crashes(transaction, [], [("body", name)])


def edit_table(transaction: Transaction, name: str) -> None:
    """Applies the draft of the last round, begins another one, and uses a new row."""
    change = history.TableChange(
        id=str(int(name) - 1),
        name="lookup.plants",
        at=transaction.now,
        before="a",
        after="b",
        disk="a",
        authors=["ann"],
    )
    history.save_change(transaction, change, history.pack_contents(b"a", b"b"))
    queries.save_draft(transaction, queries.DraftRow(name, "table", 1, b"{}"), b"rows")
    history.prune_uses(transaction)
    history.add_uses(transaction, {("lookup.plants", name): 1})


async def send_round(bus: Harness, name: str) -> None:
    """Sends messages that are delivered, retried, dead, and released; each round has new ids and keys."""
    store, faulty = bus.bus.store, bus.targets["faulty"]
    bus.targets["catalogue"].answer(Reply(body=b"{}"))
    order = json.dumps({"id": name})
    await bus.send(
        "orders", order, headers={"id": name}, source_id=name, checkpoint=name.encode(), about={"name": name}
    )
    await bus.send("lines", json.dumps({"lines": [{"order": name}, {"order": name}], "day": name}))
    await bus.send("guesses", f"sku,n\nA,1\nB,{name}\nTotal,9\n")
    await bus.send("rows", "sku,day\n" + "".join(f"A{number},{name}\n" for number in range(12)))
    mounts = KnownMounts(store, bus.clock)
    mounts.note("target.erp", Path("/share/out"), Mount(Path("/share"), f"nfs{name}"))
    await mounts.save()
    await bus.send("interchanges", "UNB+UNOC:3+A+B+260301:0930+1'UNH+1+ORDERS:D:96A:UN'UNT+2+1'UNZ+1+1'")
    faulty.answer("400", "400", "down")
    for _ in range(3):
        await bus.send("faults", name)
        await bus.settled()
    released = (await store.query(list_deliveries, state="dead"))[0]
    await store.write(
        lambda transaction: release_deliveries(transaction, [released.row], OperatorAction(what="release"))
    )
    bus.bus.outbound.wake()
    await bus.settled()
    faulty.answer("400")
    await bus.send("turns", name, headers={"id": name})
    await bus.settled()
    bus.targets["prices"].answer("400")
    for price in "12":
        await bus.send("prices", price, headers={"id": name})
        await bus.settled()
    await OutdatedWatch(bus.bus).check()
    bus.bus.parts[CallerCounts].count("route.orders", name, "", True)
    await store.pauses.clear_pause("route", name)
    await store.pauses.set_pause("route", str(int(name) + 1), reason="night")
    await store.write(partial(write_side_records, name=name))
    await store.write(partial(edit_table, name=name))
    await hold_and_erase(bus, name)


async def hold_and_erase(bus: Harness, name: str) -> None:
    """Ends the hold of the last round, holds a new message, and begins an erasure that waits for this hold."""
    await bus.send("people", json.dumps({"id": name}))
    await bus.settled()
    with suppress(NotFound):
        await call(bus, "release", name=f"case{int(name) - 1}", reason="closed")
    await call(bus, "hold", subject=f"person={name}", name=f"case{name}", reason="lawsuit")
    await call(bus, "erase", subject=f"payer={name}")


@pytest.mark.quick
async def test_every_table_is_bounded_over_five_years(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_sent, "RETAINED_BUNDLES", 3)
    monkeypatch.setattr(old_records, "MIN_RETAINED_ACTIONS", 10)
    monkeypatch.setattr(history, "MAX_CHANGES", 5)
    monkeypatch.setattr(history, "MAX_USED_ROWS", 5)
    monkeypatch.setattr(notice_table, "MAX_NAMED_MESSAGES", 5)
    registry = load_plugins()
    config = load(write_config(tmp_path, CONFIG, {}), registry)
    counts: list[dict[str, int]] = []
    sizes: list[int] = []
    async with open_config_harness(config, registry, tmp_path, real=["rows"], maintenance_s=1e12) as bus:
        store = bus.bus.store
        for number in range(5 * ROUNDS_A_YEAR):
            await send_round(bus, str(1000 + number))
            counts.append(await store.query(count_rows))
            sizes.append(await store.query(count_used_bytes))
            for seconds in (2 * HOUR, ROUND_S - 2 * HOUR):
                bus.clock.advance(seconds)
                await bus.settled()
                await bus.bus.maintenance.run_once()
                assert bus.bus.maintenance.errors == {}
        assert (await store.query(check_accounting_now)).balanced
    third_year, last = counts[3 * ROUNDS_A_YEAR], counts[-1]
    assert {name for name, rows in last.items() if not rows} == UNUSED_TABLES, "the traffic must fill each table"
    assert last.pop("retention") <= 2 * (2 * ROUNDS_A_YEAR + 1)
    assert last.pop("action_gap") <= 1, "one after each old record that stays"
    assert {name: (third_year[name], rows) for name, rows in last.items() if rows > third_year[name]} == {}
    assert sizes[-1] <= 1.05 * sizes[3 * ROUNDS_A_YEAR]
