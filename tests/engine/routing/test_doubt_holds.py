"""A message is held where its result is probably wrong."""

import sqlite3
from contextlib import asynccontextmanager, closing, nullcontext
from datetime import UTC, datetime

import pytest
from esb_plugins.formats.json import JsonCodec
from msgspec import defstruct
from msgspec.structs import replace
from support.doubtful_messages import EXAMPLES, FILES, JSON, SPLIT, TOTALS, UPSERT, WRITE, Example

from esb import Component, Reply, hook, note_guess
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held, show_held, waive_rule
from esb.config.loader import load
from esb.dry_run.explain import example_message
from esb.dry_run.replan import Replanner
from esb.engine.routing.guesses.doubts import Doubt
from esb.engine.store.outbox.rows import unpack_values
from esb.plugin.registry import load_plugins
from esb.testing.config_tests import run_tests
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

CSV, SIZED = '{ read = "csv" }', '{ split = "rows", size = 50 }'
HELD = """SELECT reason FROM message WHERE state = 'quarantined'
UNION ALL SELECT error FROM delivery WHERE state = 'parked'"""


class Site:
    def __init__(self, harness, example, folder):
        self.harness = harness
        self.example = example
        self.folder = folder
        self.control = create_control_bus(harness.bus)

    async def send(self, body="", age_s=600):
        about = self.example.about
        if self.example.source.startswith("file"):
            about = {"name": "a.csv", "mtime": datetime.fromtimestamp(self.harness.clock.now() - age_s, UTC)}
        await self.harness.send("r", body or self.example.body, about=about)
        await self.harness.advance(3)

    async def select(self, query):
        await self.harness.advance(3)
        return await self.harness.bus.store.query(lambda db: [value for (value,) in db.execute(query)])

    async def held(self):
        return [reason for reason in await self.select(HELD) if "W481" in reason]

    async def count_sent(self):
        return len(await self.select("SELECT id FROM delivery WHERE state = 'delivered' AND target = 'out'"))

    async def release(self):
        kind = "parked" if self.example.is_parked else "quarantine"
        await release_held(self.control, {"kind": kind, "all": True, "reason": "test", "overwrite": True})

    async def insist(self):
        if self.example.is_parked:
            return await self.release()
        traces = await self.select("SELECT trace FROM message WHERE state = 'quarantined' ORDER BY id")
        errors = [unpack_values(trace)["errors"][0] for trace in traces]
        rule = next(error["place"] for error in errors if error["code"] == "W481")
        shown = await show_held(self.control, {"kind": "quarantine", "all": True})
        assert any(f"--rule {rule}" in item["next"] for item in shown["letters"])
        return await waive_rule(self.control, {"all": True, "rule": rule, "reason": "test"})

    async def read_waivers(self):
        """The lines that `esb held show` prints, with a reason."""
        kind = "parked" if self.example.is_parked else "quarantine"
        shown = await show_held(self.control, {"kind": kind, "all": True})
        waivers = {waiver for item in shown["letters"] for waiver in item["waivers"]}
        return "\n".join(["", *waivers, ""]).replace('reason = ""', 'reason = "meant"')

    def problems(self):
        return [made for made, _ in self.harness.bus.notices.list_open()]

    def skus(self):
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            return sorted(sku for (sku,) in db.execute("SELECT sku FROM prices"))

    def dry_states(self):
        bus = self.harness.bus
        row = replace(example_message("r", self.example.body.encode(), {}, 0.0), source=self.example.about)
        result = Replanner(bus.config, bus.planners.all(), bus.services.codec, bus.watchdog).plan(row)
        return [item.state for item in result.with_inner() if item.code == "W481"]


@asynccontextmanager
async def open_site(example, folder, *, plugins=()):
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.execute("CREATE TABLE prices (sku TEXT PRIMARY KEY, n TEXT)")
    real = [] if example.target.startswith(("memory", "amqp")) else ["out"]
    config = example.config()
    async with open_harness(config, files=FILES, folder=folder, real=real, plugins=plugins) as harness:
        site = Site(harness, example, folder)
        if example.before:
            await site.send(example.before, age_s=0)
        yield site


@pytest.mark.parametrize("problem", EXAMPLES)
async def test_each_doubt_holds_each_message_until_an_operator_insists_or_it_is_waived(problem, tmp_path):
    example = EXAMPLES[problem]
    async with open_site(example, tmp_path) as site:
        await site.send()
        await site.send()
        assert len(await site.held()) == 2
        assert await site.count_sent() == 2 * example.good + bool(example.before)
        if not example.is_parked:
            assert site.dry_states() == ["quarantined"]
            await site.release()
            assert len(await site.held()) == 2
        waivers = await site.read_waivers()
        assert 'doubt = "other"' not in waivers
        await site.insist()
        assert await site.held() == []
        assert site.problems() == []
        await site.harness.apply_config(example.config() + waivers)
        await site.send()
        assert await site.held() == []


KEEP = "{ keep = 'body.sku != \"WORD\"', reason = 'no row' }"
LOOK_UP = '{ enrich = "stock", with = "all", into = "body.stock" }'
MORE = """[target.stock]\nhttp = "GET http://127.0.0.1:1/stock"
[map.m]\nrows = { each = 'body.rows.filter(r, r.sku != "WORD")', map = 'row' }\n[map.row]\nsku = 'item.sku'"""
WAYS = {
    "split": ([SPLIT, KEEP], 3),
    "gather": ([SPLIT, KEEP, '{ gather = "split" }'], 0),
    "each": (['{ map = "m" }'], 0),
    "map and split": (['{ map = "m" }', SPLIT], 3),
    "row behind enrich": ([SPLIT, LOOK_UP, KEEP], 3),
    "table behind enrich": ([LOOK_UP, '{ map = "m" }'], 0),
}


@pytest.mark.soak(ci_step=5)
@pytest.mark.parametrize("dropped", ["Total", "Z"])
@pytest.mark.parametrize("way", WAYS)
async def test_totals_count_only_if_they_reach_a_target(way, dropped, tmp_path):
    steps, good = WAYS[way]
    steps = [step.replace("WORD", dropped) for step in (CSV, *steps, WRITE)]
    async with open_site(Example(steps, TOTALS, more=MORE.replace("WORD", dropped)), tmp_path) as site:
        site.harness.targets["stock"].answer(*[Reply(body=b"{}", media_type="application/json")] * 4)
        await site.send()
        is_held = dropped != "Total"
        assert bool(await site.held()) == is_held
        assert b"Total" not in b"".join(site.harness.targets["out"].bodies)
        assert site.problems() == []
        assert await site.count_sent() == (good if is_held else good or 1)


@pytest.mark.parametrize("way", ["each", "map and split"])
async def test_a_table_is_planned_once_more_for_all_its_subtotals(way, tmp_path, monkeypatch):
    trials = []
    repeat_rows = Doubt.repeat_rows
    monkeypatch.setattr(Doubt, "repeat_rows", lambda *arguments: trials.append(1) or repeat_rows(*arguments))
    table = "sku,n\n" + "A,1\nB,2\nSubtotal,3\n" * 20 + "C,9\n"
    async with open_site(Example([CSV, *WAYS[way][0], WRITE], table, more=MORE), tmp_path) as site:
        await site.send()
        assert len(await site.held()) == (1 if way == "each" else 20)
        assert len(trials) == 1


@pytest.mark.parametrize("dropped", ["Total", "Z"])
@pytest.mark.parametrize("way", ["each", "map and split"])
async def test_totals_that_a_route_needs_as_totals_are_no_record(way, dropped, tmp_path):
    total = """[map.m]\ntotal = 'body.rows.filter(r, r.sku == "Total")[0].n'"""
    more = MORE.replace("WORD", dropped).replace("[map.m]", total)
    async with open_site(Example([CSV, *WAYS[way][0], WRITE], TOTALS, more=more), tmp_path) as site:
        await site.send()
        assert len(await site.held()) == (dropped == "Z")


@pytest.mark.parametrize("keys", ["7,,8", "7,,8,,7", ",7,,8,"])
async def test_an_optional_key_of_groups_holds_nothing(keys, tmp_path):
    async with open_site(EXAMPLES["the key of `by`"], tmp_path) as site:
        await site.send("no,sku\n" + "".join(f"{key},A\n" for key in keys.split(",")))
        assert await site.count_sent() == 1


@pytest.mark.parametrize("steps", [[], ['{ write = "xlsx" }']])
async def test_a_copy_of_a_table_is_sent_with_its_totals(steps, tmp_path):
    async with open_site(Example([CSV, *steps], TOTALS), tmp_path) as site:
        await site.send()
        assert (await site.count_sent(), site.problems()) == (1, [])


@pytest.mark.parametrize(("cure", "added"), [(", foot = 0", ["Total"]), (", foot = 1", []), ("", ["Total"])])
@pytest.mark.parametrize("job", ['upsert = "sku"', 'replace = "all"'])
async def test_a_release_follows_the_cure(job, cure, added, tmp_path):
    example = Example([CSV, SIZED, WRITE], TOTALS, target=UPSERT.replace('upsert = "sku"', job))
    async with open_site(example, tmp_path) as site:
        await site.send()
        assert "foot = 1" in (await site.held())[0]
        assert site.skus() == (["A", "B", "C"] if "upsert" in job else [])
        await site.harness.apply_config(example.config().replace('"csv"', f'"csv"{cure}'))
        await (site.release() if cure else site.insist())
        assert await site.select(HELD) == []
        assert (site.skus(), site.problems()) == (["A", "B", "C", *added], [])


@pytest.mark.parametrize("row", ["X;1.250", "X;1;", ";1"])
async def test_only_the_doubtful_rows_leave_a_part_of_many(row, tmp_path):
    rows = [row if number in (0, 70, 130) else f"A{number};1" for number in range(200)]
    steps = ['{ read = "csv", delimiter = ";" }', SIZED, WRITE]
    async with open_site(Example(steps, "\n".join(["sku;n", *rows, ""]), target=UPSERT), tmp_path) as site:
        await site.send()
        assert (len(await site.held()), len(site.skus()), site.problems()) == (3, 197, [])


@pytest.mark.parametrize(("job", "skus"), [('upsert = "sku"', ["A", "B"]), ('replace = "all"', ["A"])])
async def test_an_older_file_with_size_is_held_only_where_a_value_is_newer(job, skus, tmp_path):
    target = UPSERT.replace('upsert = "sku"', job)
    example = replace(EXAMPLES["a file overwrites"], steps=[CSV, SIZED, WRITE], target=target)
    async with open_site(example, tmp_path) as site:
        await site.send()
        assert (len(await site.held()), site.skus()) == (1, skus)
        await site.send("sku,n\nA,3\nB,3\nC,3\n", age_s=0)
        assert site.skus() == ["A", "B", "C"]


async def test_a_test_of_the_configuration_sees_the_hold(tmp_path):
    example = EXAMPLES["`timestamp()`"]
    given = f"given = {{ text = '{example.body}' }}"
    test = f'[[test]]\nname = "t"\nroute = "r"\n{given}\nexpect = {{ state = "quarantined" }}'
    registry = load_plugins()
    [result] = await run_tests(load(write_config(tmp_path, example.config() + test, {}), registry), registry)
    assert result.passed


TIME = "string(timestamp(body.a))"
SET_TIME = f'{{ set = {{ "body.t" = "{TIME}" }} }}'
STOCK = '[target.stock]\nhttp = "GET http://127.0.0.1:1/stock'
PLACES = {
    "target": {"target": f'memory = "out"\ndo = [{SET_TIME}]'},
    "case": {"to": f'[[route.r.cases]]\nwhen = \'{TIME} != ""\'\nto = ["out"]'},
    "key": {"more": f'keys = {{ t = "{{{TIME}}}" }}'},
    "before enrich": {"steps": [JSON, SET_TIME, LOOK_UP], "more": f'{STOCK}"'},
    "request": {
        "steps": [JSON, LOOK_UP.replace("all", "{body.a}")],
        "more": STOCK + '/{string(timestamp(int(body)))}"',
    },
    "behind enrich": {"steps": [JSON, LOOK_UP, SET_TIME], "more": f'{STOCK}"'},
    "carry": {"steps": [JSON, f'{{ split = "body.items", carry = {{ t = "{TIME}" }} }}']},
    "group": {"steps": [JSON, f'{{ gather = "{{{TIME}}}", until = {{ idle = "1s" }} }}']},
    "end of group": {"steps": [JSON, f'{{ gather = "all", until = {{ when = \'{TIME} != ""\', idle = "1s" }} }}']},
    "tap": {"steps": [JSON, '{ tap = "copy" }'], "more": f'[target.copy]\nmemory = "copy"\ndo = [{SET_TIME}]'},
}


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.soak(ci_step=6)
async def test_an_expression_holds_at_any_place_until_it_is_cured(place, tmp_path):
    example = replace(Example([JSON], '{"a": 2026011510, "items": [{}]}'), **PLACES[place])
    async with open_site(example, tmp_path) as site:
        if "stock" in site.harness.targets:
            site.harness.targets["stock"].answer(*[Reply(body=b"{}", media_type="application/json")] * 2)
        await site.send()
        assert (len(await site.held()), await site.count_sent()) == (1, 0)
        await site.harness.apply_config(example.config().replace("timestamp(", "fromMillis("))
        await site.release()
        assert (await site.held(), await site.count_sent(), site.problems()) == ([], 1, [])


async def test_the_guess_of_a_codec_holds_the_part_that_it_was_reading(tmp_path, monkeypatch):
    read_parts = JsonCodec.parts

    def parts(self, chunks, path):
        for part in read_parts(self, chunks, path):
            if "odd" in part.tree:
                note_guess("it is odd", "make it even", is_notice=True)
            yield part

    monkeypatch.setattr(JsonCodec, "parts", parts)
    async with open_site(Example([JSON, SPLIT], '{"rows": [{}, {"odd": 1}, {}]}'), tmp_path) as site:
        await site.send()
        assert (len(await site.held()), site.harness.targets["out"].bodies) == (1, [b"{}", b"{}"])


class Guessing:
    """A plugin, and its target."""

    @hook
    def esb_targets(self):
        options = defstruct("Options", [("name", str)], frozen=True)
        return [
            Component(
                kind="target",
                name="guessing",
                about="Guesses",
                options=options,
                main="name",
                open=lambda options, context: nullcontext(self),
                example='guessing = "x"',
            )
        ]

    async def deliver(self, delivery):
        note_guess("it is odd", "make it even", is_notice=True, doubt="acme.odd", reading="It stays odd.")


async def test_the_guess_of_a_target_parks_its_delivery(tmp_path):
    example = Example([], "x", target='guessing = "x"', is_parked=True)
    async with open_site(example, tmp_path, plugins=[Guessing()]) as site:
        await site.send()
        assert "make it even" in (await site.held())[0]
        waiver = await site.read_waivers()
        assert 'doubt = "acme.odd"' in waiver
        await site.insist()
        assert (await site.count_sent(), site.problems()) == (1, [])
        await site.harness.apply_config(example.config() + waiver)
        await site.send()
        assert (await site.count_sent(), site.problems()) == (2, [])


async def test_a_waiver_leaves_another_doubt_at_its_place_held(tmp_path):
    example = Example([CSV, SPLIT], TOTALS)
    async with open_site(example, tmp_path) as site:
        await site.send()
        waiver = await site.read_waivers()
        await site.harness.apply_config(example.config() + waiver.replace("totals-row", "shifted-cells"))
        await site.release()
        assert len(await site.held()) == 1
        await site.harness.apply_config(example.config() + waiver)
        await site.release()
        assert (await site.held(), await site.count_sent()) == ([], 4)
