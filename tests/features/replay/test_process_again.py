"""Processing again sends what is different or missing once, lists what went to a wrong target, and counts the rest."""

import asyncio
import csv
import json
import secrets
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from support import built_requests
from support.command_bus import CommandBus
from support.encryption import encrypting
from support.table_bus import CONFIG as TABLE_CONFIG
from support.table_bus import open_table_bus
from support.users import bearer
from support.waiting import until
from support.wrong_plant import CONFIG, MENDED, Plant, open_plant

from esb import Reply
from esb.features.replay.again import handlers, search
from esb.features.replay.again.report import KIND_WORDS, add_preview

pytestmark = pytest.mark.slow

ROUTES = """
[route.a]
from = { route = true }
to = ["erp"]
[route.b]
from = { route = true }
do = [{ read = "json" }]
once = "{body.id}"
to = ["wms"]
[route.c]
from = { route = true }
to = ["erp", "wms"]
[route.d]
from = { route = true }
do = [{ read = "json" }, { map = "rows" }, { split = "body.rows" }, { write = "json" }]
to = ["wms"]
[map.rows]
rows = "[body]"
[topic.news]
[route.reader]
from = { topic = "news" }
to = ["wms"]
"""
PUT = 'http = "PUT http://127.0.0.1:9/orders/{body.id}"'


def going(to: str, config: str = CONFIG) -> str:
    return config.replace('to = ["erp"]', f"to = {json.dumps(to.split())}") + ROUTES


def with_step(step: str, config: str = CONFIG) -> str:
    return config.replace('{ map = "order" }', f'{step}, {{ map = "order" }}')


async def preview(plant: Plant, **which: Any) -> dict[str, Any]:
    found = await plant.get("/process-again?" + urlencode({"since": "2000-01-01", **which}, doseq=True), "paula")
    return {kind: found[kind] for kind in KIND_WORDS if found[kind]}


async def process(plant: Plant, runs: int = 2, **which: Any) -> None:
    """Starts several runs at once, and waits for their end."""
    fields = {"since": "2000-01-01", **which}
    starts = [plant.post("/process-again", name=secrets.token_hex(4), **fields) for _ in range(runs)]
    for started in await asyncio.gather(*starts):
        while (await plant.get(f"/replays/{started['name']}"))["phase"] == "running":
            await plant.harness.advance(0.5)
        run = await plant.get(f"/replays/{started['name']}")
        assert (run["phase"], run["left"]) == ("done", 0), run


@pytest.mark.parametrize(
    ("old", "new", "wrong"),
    [
        ("erp", "wms", 2),
        ("erp", "erp wms", 0),
        ("route:a", "route:b", 2),
        ("route:a", "route:c", 0),
        ("route:a", "route:d", 2),
        ("route:a", "wms", 2),
        ("erp", "erp topic:news", 0),
    ],
)
async def test_the_right_target_gets_each_message_once(tmp_path: Path, old: str, new: str, wrong: int) -> None:
    async with open_plant(tmp_path, going(old)) as plant:
        await plant.order(1, 2)
        await plant.apply(going(new))
        assert sum((await preview(plant))["missing"].values()) == 2
        await process(plant, route="orders")
        assert await preview(plant) == ({"wrong": {"erp": wrong}} if wrong else {})
        await process(plant, runs=1)
        assert await plant.taken("wms", "id") == await plant.taken("erp", "id") == [1, 2]


@pytest.mark.parametrize("to", ["wms", "route:b", "route:d", "topic:news"])
async def test_a_corrected_map_reaches_the_target_by_any_way(tmp_path: Path, to: str) -> None:
    async with open_plant(tmp_path, going(to)) as plant:
        await plant.order(1, 5001)
        assert await plant.taken("wms") == ["WRONG", "B2"]
        await plant.apply(going(to, MENDED))
        assert (await preview(plant))["different"] == {"wms": 1}
        await process(plant, route="orders")
        assert "different" not in await preview(plant)
        assert await plant.taken("wms") == ["WRONG", "B2", "A1"]
        await plant.replay(kind="delivered", all=True, changed=True)
        assert await plant.taken("wms") == ["WRONG", "B2", "A1"]


async def test_a_target_and_an_id_limit_what_is_sent(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        ids = await plant.order(1, 2)
        await plant.apply(with_step('{ tap = "archive" }', going("erp wms", MENDED)))
        await process(plant, target="wms")
        await process(plant, ids=ids[1:])
        assert [await plant.taken(name, "id") for name in ("erp", "wms", "archive")] == [[1, 2, 2], [1, 2], [2]]
        assert f"message {ids[0]}" in str(await plant.get("/actions", "ada"))
        refused = await plant.bus.client.post("/process-again", json={"name": "x", "ids": ids}, headers=bearer("vera"))
        assert refused.status == 403


@pytest.mark.parametrize(
    "old",
    [
        with_step('{ keep = "body.id != 2", reason = "two" }'),
        CONFIG.replace('to = ["erp"]', 'cases = [{ when = "body.id != 2", to = ["erp"] }]'),
    ],
    ids=["filtered", "no case"],
)
async def test_a_message_that_went_nowhere_is_sent_in_its_order(tmp_path: Path, old: str) -> None:
    async with open_plant(tmp_path, old) as plant:
        await plant.order(1, 2, 3)
        await plant.apply(going("wms"))
        await process(plant, runs=1)
        assert await plant.taken("wms", "id") == [1, 2, 3]
        assert await preview(plant) == {"wrong": {"erp": 2}}


async def test_a_misrouted_delivery_that_is_dead_or_waits_is_withdrawn(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        plant.harness.targets["erp"].answer("422")
        await plant.order(1)
        await plant.pause()
        await plant.order(2)
        await plant.apply(going("wms"))
        assert await preview(plant) == {"missing": {"wms": 2}, "withdrawn": {"erp": 2}}
        await process(plant)
        await plant.resume()
        assert (await plant.taken("erp"), await plant.taken("wms", "id"), await preview(plant)) == ([], [1, 2], {})


async def test_a_waiting_delivery_gets_the_new_content_and_no_repeat(tmp_path: Path) -> None:
    async with open_plant(tmp_path, CONFIG, 1) as plant:
        await plant.apply()
        await process(plant)
        await plant.resume()
        assert await plant.taken() == ["A1"]


async def test_a_target_that_may_be_a_renamed_one_must_be_named(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(1)
        await plant.apply(CONFIG.replace('[target.erp]\nmemory = "erp"', "").replace('["erp"]', '["wms"]'))
        assert "--target wms" in str((await preview(plant))["left_out"])
        await process(plant)
        assert await plant.taken("wms") == []
        await process(plant, target="wms")
        assert await plant.taken("wms") == ["WRONG"]


async def test_an_older_value_is_skipped_unless_the_operator_insists(tmp_path: Path) -> None:
    config = CONFIG.replace('memory = "wms"', PUT)
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1, 2)
        await plant.apply(config.replace('["erp"]', '["wms"]'))
        await plant.order(1)
        await process(plant)
        assert await preview(plant) == {"outdated": {"wms": 1}, "wrong": {"erp": 2}}
        await process(plant, keep_newer=False)
        assert await plant.taken("wms", "id") == [1, 2, 1]


async def test_a_dropped_message_that_is_outdated_at_one_target_does_not_stop_the_run(tmp_path: Path) -> None:
    config = CONFIG.replace('memory = "wms"', PUT).replace('["erp"]', '["erp", "wms"]')
    async with open_plant(tmp_path, with_step('{ keep = "body.id > 2", reason = "test" }', config)) as plant:
        await plant.order(1, 2)
        await plant.apply(config.replace('id = "body.id"', 'id = "body.id"\nnote = "default(body.note, 0)"'))
        await plant.harness.send("orders", '{"id": 1, "note": 1}')
        await plant.harness.settled()
        await process(plant, runs=1)
        assert await plant.taken("erp", "id") == await plant.taken("wms", "id") == [1, 2]


async def test_a_message_that_the_next_route_dropped_for_a_wrong_value_gets_the_right_one(tmp_path: Path) -> None:
    steps = """do = [{ read = "json" }, { keep = "body.plant == 'A1'", reason = "another plant" }]"""
    config = going("route:a").replace("[route.a]", f"[route.a]\n{steps}")
    async with open_plant(tmp_path, config) as plant:
        (id,) = await plant.order(1)
        await plant.apply(config.replace("WRONG", "A1"))
        assert await preview(plant) == {"missing": {"erp": 1}}
        await process(plant)
        assert '"state": "dropped"' not in json.dumps(await plant.get(f"/trace/{id}"))
        assert (await plant.taken(), await preview(plant)) == (["A1"], {})


async def test_a_wrong_address_is_corrected_and_stays_in_the_list(tmp_path: Path) -> None:
    config = CONFIG.replace('memory = "erp"', PUT.replace("id", "plant"))
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1)
        await plant.apply(config.replace("WRONG", "A1"))
        await process(plant)
        assert (await plant.taken(), await preview(plant)) == (["WRONG", "A1"], {"wrong": {"erp": 1}})


async def test_a_request_is_not_repeated_and_a_changed_one_is_counted(tmp_path: Path) -> None:
    config = with_step('{ enrich = "archive", with = "{body.id}", into = "body.made" }').replace(
        'memory = "archive"', 'http = "POST http://127.0.0.1:9/"'
    )
    async with open_plant(tmp_path, config) as plant:
        plant.harness.targets["archive"].answer(Reply(status=200, body=b"{}", media_type="application/json"))
        await plant.order(1)
        await plant.apply(going("wms", config))
        await process(plant)
        await plant.apply(going("wms", config).replace('with = "', 'with = "no '))
        assert "requests are not repeated" in str(await preview(plant))
        assert (await plant.taken("wms", "id"), plant.harness.targets["archive"].bodies) == ([1], [b"1"])


TABLES = ("erp", "wms", "archive")
CASES = 'cases = [{ when = "body.id == 2", to = ["wms", "archive"] }, { otherwise = true, to = ["erp", "archive"] }]'


def with_tables(folder: Path) -> str:
    """A split with `size` into real tables, which log each write. A double would get the rows one by one."""
    config = with_step('{ split = "body", size = 3 }')
    for name in TABLES:
        config = config.replace(f'memory = "{name}"', f'sql = "sqlite:///{name}.db"\ntable = "orders"\nupsert = "id"')
        with closing(sqlite3.connect(folder / f"{name}.db")) as db:
            db.executescript("""CREATE TABLE orders (id INTEGER PRIMARY KEY, plant TEXT); CREATE TABLE log (line);
            CREATE TRIGGER noted BEFORE INSERT ON orders BEGIN INSERT INTO log VALUES (new.id || new.plant); END""")
    return config


async def written(plant: Plant, folder: Path, name: str) -> list[str]:
    await plant.harness.advance(1)
    with closing(sqlite3.connect(folder / f"{name}.db")) as db:
        return [line for (line,) in db.execute("SELECT line FROM log")]


async def send_rows(plant: Plant, *numbers: int) -> None:
    await plant.harness.send("orders", json.dumps([{"id": number} for number in numbers]))
    await plant.harness.settled()


@pytest.mark.parametrize("is_waiting", [False, True])
async def test_each_row_of_a_part_goes_its_own_way(tmp_path: Path, is_waiting: bool) -> None:
    config = with_tables(tmp_path)
    async with open_plant(tmp_path, config, real=TABLES) as plant:
        if is_waiting:
            await plant.pause()
        await send_rows(plant, 1, 2, 5001)
        await plant.apply(config.replace("WRONG", "A1").replace('to = ["erp"]', CASES))
        third = "withdrawn" if is_waiting else "wrong"
        assert await preview(plant) == {"different": {"erp": 1}, "missing": {"wms": 1, "archive": 3}, third: {"erp": 1}}
        await process(plant)
        await plant.resume()
        erp, wms, archive = [await written(plant, tmp_path, name) for name in TABLES]
        assert erp == (["5001B2", "1A1"] if is_waiting else ["1WRONG", "2WRONG", "5001B2", "1A1"])
        assert (wms, archive) == (["2A1"], ["1A1", "2A1", "5001B2"])
        assert await preview(plant) == ({} if is_waiting else {"wrong": {"erp": 1}})


async def test_only_the_outdated_rows_of_a_part_are_skipped(tmp_path: Path) -> None:
    config = with_tables(tmp_path)
    async with open_plant(tmp_path, config, real=TABLES) as plant:
        await send_rows(plant, 1, 2, 3)
        await plant.apply(config.replace("WRONG", "A1").replace('["erp"]', '["erp", "wms"]'))
        await send_rows(plant, 2, 4)
        await process(plant)
        assert await preview(plant) == {"outdated": {"erp": 1, "wms": 1}}
        for name in ("erp", "wms"):
            assert (await written(plant, tmp_path, name))[-4:] == ["2A1", "4A1", "1A1", "3A1"]


async def test_a_gathered_message_goes_to_the_right_target_as_a_whole(tmp_path: Path) -> None:
    config = CONFIG.replace(
        '{ write = "json" }', '{ gather = "all", until = { count = "2", idle = "1m" } }, { write = "json" }'
    )
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1, 2)
        await plant.apply(going("wms", config))
        await process(plant)
        (body,) = plant.harness.targets["wms"].bodies
        assert plant.harness.targets["erp"].bodies == [body]
        assert list((await preview(plant))["left_out"].values()) == [1]


async def test_an_erased_message_is_counted_and_not_sent(tmp_path: Path) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(1, 2)
        erased = await plant.post("/subject/erase", "ada", subject="order=1", reason="asked for")
        assert "error" not in erased
        await plant.apply(going("erp wms"))
        await process(plant)
        assert (await preview(plant), await plant.taken("wms", "id")) == ({"left_out": {"it was erased": 1}}, [2])


async def test_a_long_preview_comes_in_shares(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "REQUEST_S", -1)
    monkeypatch.setattr(search, "SELECTED_ROWS", 2)
    async with open_plant(tmp_path) as plant:
        await plant.order(1, 2, 3)
        await plant.apply()
        found = await plant.get("/process-again?route=orders", "paula")
        while found["after"]:
            found = add_preview(found, await plant.get(f"/process-again?route=orders&after={found['after']}"))
        assert sorted(item["details"] for item in found["findings"]) == [[]] + [['plant: "A1", was "WRONG"']] * 2


async def test_a_change_of_a_table_sends_only_its_own_effect(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:
        await tables.order(1)
        await tables.order(2, code="K")
        await tables.change(code="K", plant="Kiel")
        which = {"table": "plants.csv", "change": (await tables.change(code="B", plant="Bern"))["change"]}
        assert (await tables.get("/process-again", **which))["ready"] == 1
        await tables.post("/process-again", "vera", 403, name="refused", **which)
        await tables.post("/process-again", name="first", **which)
        await until(lambda: tables.sent() == ["Bonn", "Köln", "Bern"])


async def test_a_change_of_a_table_only_counts_the_messages_from_before_the_mistake(tmp_path: Path) -> None:
    config = TABLE_CONFIG + '[target.archive]\nmemory = "archive"\ndo = [{ write = "json" }]\n'
    async with open_table_bus(tmp_path, config) as tables:
        for number, to in enumerate(["archive", "wms"]):
            await tables.order(number)
            await tables.harness.advance(2)
            applied = await tables.change("partners.csv", key="a", to=to)
            await tables.harness.advance(2)
        which = {"table": "partners.csv", "change": applied["change"]}
        found = await tables.get("/process-again", **which)
        assert (found["ready"], found["wrong"], list(found["left_out"].values())) == (1, {"archive": 1}, [1])
        await tables.post("/process-again", name="first", **which)
        await until(lambda: tables.harness.targets["wms"].bodies)
        assert tables.harness.targets["wms"].bodies == tables.harness.targets["archive"].bodies
        assert (await tables.get("/process-again", since="2000-01-01", **which))["ready"] == 1


async def test_the_key_of_a_row_selects_only_that_row_of_its_part(tmp_path: Path) -> None:
    config = with_tables(tmp_path)
    async with open_plant(tmp_path, config, real=TABLES) as plant:
        await send_rows(plant, 1, 2, 3)
        await plant.apply(config.replace('["erp"]', '["wms"]'))
        ids = [message["id"] for message in (await plant.get("/messages?key=order=2"))["messages"]]
        await process(plant, ids=ids, row_key="order=2", target="wms")
        assert await written(plant, tmp_path, "wms") == ["2WRONG"]
        run = (await plant.get("/replays"))["replays"][0]
        assert run["command"].startswith("esb messages replay order=2 --target wms --since")
        assert "order=2" not in str(run["selection"])
        await process(plant)
        assert await written(plant, tmp_path, "wms") == ["2WRONG", "1WRONG", "3WRONG"]


@pytest.mark.parametrize(("to", "wrong"), [("{body.id}", {}), ("{body.plant}", {"wrong": {"erp": 1}})])
async def test_a_mail_is_at_a_wrong_target_only_with_another_recipient(tmp_path: Path, to: str, wrong: Any) -> None:
    mail = f'smtp = "smtp://127.0.0.1:9"\nfrom = "a@example.org"\nto = "{to}@example.org"\nsubject = "{{body.plant}}"'
    config = CONFIG.replace('memory = "erp"', mail)
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1)
        await plant.apply(config.replace("WRONG", "A1"))
        assert await preview(plant) == {"different": {"erp": 1}, **wrong}
        await process(plant)
        assert await preview(plant) == wrong


@pytest.mark.parametrize(("to", "wrong"), [("c@x.org", {"wrong": {"erp": 1}}), ("B <b@x.org>, c@x.org", {})])
async def test_a_literal_recipient_that_is_removed_was_a_wrong_target(tmp_path: Path, to: str, wrong: Any) -> None:
    mail = 'smtp = "smtp://127.0.0.1:9"\nfrom = "a@x.org"\nto = "b@x.org"\nsubject = "S"'
    config = CONFIG.replace('memory = "erp"', mail)
    async with open_plant(tmp_path, config) as plant:
        await plant.order(1)
        await plant.apply(config.replace("b@x.org", to))
        await process(plant)
        assert await preview(plant) == wrong


@pytest.mark.parametrize("correction", built_requests.CORRECTIONS)
async def test_a_corrected_envelope_or_mail_is_sent_once(tmp_path: Path, correction: Any) -> None:
    route, body, target, wrong, right = correction
    async with open_plant(tmp_path, built_requests.CONFIG, files=built_requests.FILES) as plant:
        uid = await built_requests.send(plant, route, body)
        assert await preview(plant) == {}
        await plant.apply(built_requests.CONFIG.replace(wrong, right))
        assert await preview(plant) == {"different": {target: 1}}
        await process(plant)
        assert await preview(plant) == {}
        assert [right in str(sent) for sent in await built_requests.read_sent(plant, uid)] == [False, True]


BY_ORDER_KEY = CONFIG.replace("keys =", "# keys =").replace('"wms"', '"wms"\norder_by = "{body.id}"')
NEXT = '[route.b]\nfrom = { route = true }\ndo = [{ read = "json" }]\nto = ["wms"]\n'


@pytest.mark.parametrize(
    ("config", "to"), [(CONFIG, "wms"), (CONFIG, "route:b"), (BY_ORDER_KEY, "wms")], ids=["key", "handed", "order"]
)
async def test_an_order_does_not_follow_its_amendment(tmp_path: Path, config: str, to: str) -> None:
    config = encrypting(config, tmp_path)
    async with open_plant(tmp_path, config + NEXT) as plant:
        await plant.order(1, 2, 2)
        await plant.pause()
        if to == "wms":
            await plant.order(1)
        await plant.apply(going(to, config).replace(ROUTES, NEXT))
        await (plant.update() if to == "wms" else plant.order(1))
        assert await plant.taken("wms", "id") == [1]
        found = await plant.get("/process-again?route=orders")
        assert found["outdated"] == {"wms": 1}
        assert sum("a later message" in item["note"] for item in found["findings"]) == 1
        await process(plant, runs=1)
        assert (await plant.taken("wms", "id")).count(1) == 1
        await process(plant, runs=1, keep_newer=False)
        assert sorted(await plant.taken("wms", "id")) == [1, 1, 2, 2]


SHAPES = {
    "time": CONFIG.replace("[map.order]", '[map.order]\nat = "string(now)"'),
    "order": CONFIG.replace("keys =", 'order_by = "{body.id % 2}"\nkeys ='),
    "group": CONFIG.replace('memory = "erp"', 'any_of = ["archive", "spare"]\n[target.spare]\nmemory = "spare"'),
}


@pytest.mark.parametrize("shape", SHAPES)
async def test_a_further_target_is_filled_and_the_first_gets_no_repeat(tmp_path: Path, shape: str) -> None:
    async with open_plant(tmp_path, SHAPES[shape]) as plant:
        await plant.order(1, 3)
        await plant.harness.advance(5)
        await plant.apply(going("erp wms", SHAPES[shape]))
        assert await preview(plant) == {"missing": {"wms": 2}}
        await process(plant)
        assert (await plant.taken("wms", "id"), await preview(plant)) == ([1, 3], {})
        await plant.apply(going("erp wms", SHAPES[shape]).replace("WRONG", "A1"))
        assert (await preview(plant))["different"] == {"erp": 2, "wms": 1 if shape == "order" else 2}
        await process(plant, keep_newer=False)
        assert await plant.taken("archive" if shape == "group" else "erp") == ["WRONG", "WRONG", "A1", "A1"]
        assert await preview(plant) == {}


async def test_a_message_whose_body_is_pruned_is_counted(tmp_path: Path) -> None:
    config = CONFIG.replace("keys =", 'retain = { body = "1m" }\nkeys =')
    async with open_plant(tmp_path, config, maintenance_s=60) as plant:
        await plant.order(1)
        await plant.harness.advance(200)
        await plant.apply(going("wms", config))
        assert await preview(plant) == {"left_out": {"its body is deleted": 1}}


WORKERS = """esb = 2
defaults.owner = "ops@example.org"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { split = "body" }]
keys = { order = "{body.id}" }
cases = { table = "plants.csv", on = "body.country", otherwise = "park" }
[target]
north = { file = "north", name = "{message.id}.json" }
south = { file = "south", name = "{message.id}.json" }
"""


def test_with_workers_the_command_repairs_a_wrong_row_and_writes_the_list(tmp_path: Path) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "plants.csv").write_text("key,to\nDE,north\nAT,south\n")
    bus = CommandBus(tmp_path, WORKERS)
    again = ("messages", "replay", "--process-again", "--wrong-list", str(tmp_path / "wrong.csv"))
    with bus.running("--workers", "2"):
        bus.accepted("orders", json.dumps([{"id": number, "country": "DE"} for number in ("007", "=cmd|x")]))
        asyncio.run(until(lambda: bus.json("status")["targets"][0]["delivered"] == 2))
        draft = bus.json("tables", "edit", "plants.csv", "key=DE", "to=south")["draft"]["id"]
        bus.json("tables", "apply", draft, "--why", "wrong", "--yes")
        assert bus.json(*again, "--target", "south", "--diff")["missing"] == {"south": 2}
        assert bus.json(*again, "order=007")["replay"]["replayed"] == 1
        assert [bus.json(*again, "--route", "orders")["ready"] for _ in range(2)] == [1, 0]
    assert len(list((tmp_path / "south").glob("*.json"))) == 2
    rows = list(csv.reader((tmp_path / "wrong.csv").read_text("utf-8-sig").splitlines()))
    assert [row[:2] for row in rows[1:]] == [['="007"', "north"], ["'=cmd|x", "north"]]


@pytest.mark.parametrize("names", [("one", "two"), ("one", "one")])
async def test_two_simultaneous_runs_report_one_delivery_and_ask_for_no_third(
    tmp_path: Path, names: tuple[str, str]
) -> None:
    async with open_plant(tmp_path) as plant:
        await plant.order(1)
        await plant.apply(MENDED)
        await asyncio.gather(*(plant.post("/process-again", name=name, route="orders") for name in names))
        while any(run["phase"] == "running" for run in (await plant.get("/replays"))["replays"]):
            await plant.harness.advance(0.5)
        runs = (await plant.get("/replays"))["replays"]
        assert await plant.taken() == ["WRONG", "A1"]
        assert (sum(run["replayed"] for run in runs), sum(run["arrived"] for run in runs)) == (1, 1)
        assert {(run["phase"], run["note"]) for run in runs} == {("done", "")}
        for run in runs:
            page = await plant.get(f"/ui/process-again?route=orders&run={run['name']}")
            assert ("handled by others" in page) == bool(run["had"])
