"""Each way to change a bus passes the house rules, and leaves a record with person and reason."""

import asyncio
import base64
import json
import shutil
from pathlib import Path

import pytest
from support.table_bus import open_table_bus
from support.users import USERS, bearer, user_section

from esb.admin.changes import applying, plan_process
from esb.admin.changes.plan_main import make_plan
from esb.admin.control_bus import create_control_bus
from esb.admin.serializers import format_time
from esb.admin.store.config_history import requested_plan
from esb.cli.start_selection import select_config
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError
from esb.features.canary import control as canary
from esb.features.canary.promotion import promote
from esb.features.drafts.startup import close_interrupted

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
admin = "127.0.0.1:1"
reload = "watch"
[defaults]
owner = "ops"
[target.archive]
file = "archive"
[target.vault]
file = "vault"
[target.news]
file = "news"
[route.results]
from = { memory = "results" }
do = [{ read = "json" }, { check = "result@1" }]
cases = { table = "wards.csv", on = "body.ward", editors = ["edda"] }
[route.second]
from = { memory = "second" }
do = [{ read = "json" }, { check = "result@1" }]
cases = { table = "labs.csv", on = "body.lab", editors = ["edda"], approvers = ["abe"] }
[route.third]
from = { memory = "third" }
do = [{ read = "json" }, { check = "result@1" }]
to = ["archive"] # third
[lookup.clinics]
csv = "clinics.csv"
key = "name"
templates = ["ward"]
editors = ["edda"]
approvers = ["abe"]
[template.ward]
params.target = { type = "target" }
route.from = { memory = "${name}" }
route.do = [{ read = "json" }, { check = "result@1" }]
route.to = ["${target}"]
""" + "".join([USERS, user_section("edda", "editor"), user_section("abe", "editor")])
RULE = b"""[rule.indoors]
for = "target"
when = '"phi" in target.classes'
check = 'target.name != "news"'
"""
ROUTE_RULE = b"""[rule.indoors]
check = 'route.targets.all(t, t.name != "news")'
"""
FILES = {
    "contracts/result@1.toml": b'[field]\nfinding = { type = "text", class = "phi" }\n',
    "lookups/wards.csv": b"key,to\nw1,archive\n",
    "lookups/labs.csv": b"key,to\nl1,archive\n",
    "lookups/clinics.csv": b"name,target\nc1,archive\n",
    "policy.toml": RULE,
}
BROKEN = {**FILES, "lookups/wards.csv": b"key,to\nw1,archive\nold,news\nolder,news\n"}
REASON = "the ward has moved"


class Refused(Exception):
    pass


@pytest.fixture(autouse=True)
def plan_without_process(monkeypatch):
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))


async def call(tables, path, by, **fields):
    reads = path in ("/audit", "/drafts/show", "/drafts/plan")
    response = await tables.client.request(
        "GET" if reads else "POST", path, headers=bearer(by), **{"params" if reads else "json": fields}
    )
    found = await response.json()
    if response.status != 200 or found.get("errors"):
        raise Refused(json.dumps(found))
    return found


def to(text, target):
    return text.replace('["archive"] # third', f'["{target}"]')


async def by_reload(tables, target):
    tables.bus.config.file.write_text(to(CONFIG, target))
    await call(tables, "/reload", "ada", reason=REASON)


async def by_apply(tables, target):
    tables.bus.config.file.write_text(to(CONFIG, target))
    plan = requested_plan(tables.bus.config, (await applying.load_config(tables.bus))[0])
    await call(tables, "/apply", "ada", plan=plan.hash, reason=REASON)


async def by_canary(tables, target):
    text, bus = CONFIG.replace("[bus]", '[bus]\ncanary = { config = "next.toml" }'), tables.bus
    bus.config.file.write_text(text)
    (bus.config.folder / "next.toml").write_text(CONFIG)
    await applying.reload(bus)
    (bus.config.folder / "next.toml").write_text(to(CONFIG, target))
    act = OperatorAction(what="promote", actor="ada", why=REASON)
    trial = await canary.start(bus, OperatorAction(what="canary start", actor="ada"))
    trial.promoted_by = act
    await promote(bus, act)


async def apply_draft(tables, draft, by):
    seen = {"draft": draft["draft"], "revision": draft["revision"]}
    plan = await call(tables, "/drafts/plan", by, draft=draft["draft"])
    await call(tables, "/drafts/apply", by, **seen, plan=plan["hash"], reason=REASON)


async def by_text(tables, target):
    draft = await call(tables, "/drafts/open", "ada")
    text = to((await call(tables, "/drafts/show", "ada", draft=draft["draft"]))["text"], target)
    await apply_draft(
        tables, await call(tables, "/drafts/save", "ada", draft=draft["draft"], revision=1, text=text), "ada"
    )


async def decide(tables, verb, draft, by="edda", **more):
    fields = {"draft": draft["id"], "revision": draft["revision"], "reason": REASON, **more}
    return await call(tables, f"/tables/{verb}", by, **fields)


async def by_grid(tables, target):
    await decide(tables, "apply", await tables.draft("wards.csv", key="w1", to=target))


async def by_added_row(tables, target):
    await decide(tables, "apply", await tables.draft("wards.csv", key="w2", to=target))


async def by_upload(tables, target):
    rows = (tables.bus.config.folder / "lookups/wards.csv").read_text().replace("archive", target)
    edited = await tables.post("/edit", table="wards.csv", upload=base64.b64encode(rows.encode()).decode())
    await decide(tables, "apply", edited["draft"])


async def before_the_rule(tables, work):
    policy = tables.bus.config.folder / "policy.toml"
    policy.rename(policy.with_suffix(".off"))
    result = await work
    policy.with_suffix(".off").rename(policy)
    return result


async def by_undo(tables, target):
    await before_the_rule(tables, tables.change("wards.csv", key="w1", to=target))
    change = (await tables.change("wards.csv", key="w1", to="archive"))["change"]
    await decide(tables, "apply", (await tables.post("/undo", table="wards.csv", change=change))["draft"])


async def by_schedule(tables, target):
    draft = await tables.draft("wards.csv", key="w1", to=target)
    at = format_time(tables.bus.clock.now() + 5)
    await before_the_rule(tables, decide(tables, "apply", draft, at=at))
    await tables.harness.advance(6)
    await tables.check()
    for draft in (await tables.get("/rows", table="wards.csv"))["table"]["drafts"]:
        raise Refused(draft["note"])


async def by_approval(tables, target):
    sent = await before_the_rule(tables, decide(tables, "apply", await tables.draft("labs.csv", key="l1", to=target)))
    await decide(tables, "approve", sent["draft"], "abe")


async def by_template_row(tables, target):
    draft = await tables.draft("clinics.csv", name="c2", target=target)
    await decide(tables, "approve", (await decide(tables, "apply", draft))["draft"], "abe")


WAYS = {
    by_reload: ["ada"], by_apply: ["ada"], by_canary: ["ada"], by_text: ["ada"], by_template_row: ["edda", "abe"],
    by_grid: ["edda"], by_added_row: ["edda"], by_upload: ["edda"], by_undo: ["edda"], by_schedule: ["edda"],
    by_approval: ["edda", "abe"],
}  # fmt: skip
"""Each way with its people. Commands and pages call these endpoints."""


def count_ways_to(tables, target):
    return sum(to.name == target for route in tables.bus.config.routes.values() for to in route.recipients)


async def count_records(tables, who):
    records = (await call(tables, "/audit", "ada", who=who, q=REASON))["stores"][0]["records"]
    return sum(item["what"] in ("reload", "apply", "promote", "table") for item in records)


@pytest.mark.parametrize("way", WAYS)
async def test_each_way_refuses_a_new_breach_and_records_another_change(tmp_path, way):
    async with open_table_bus(tmp_path, CONFIG, {**BROKEN, "policy.toml": RULE + b'severity = "warning"'}) as tables:
        (tmp_path / "policy.toml").write_bytes(RULE)
        before = count_ways_to(tables, "news")
        with pytest.raises((Refused, ConfigError), match="indoors"):
            await way(tables, "news")
        assert count_ways_to(tables, "news") == before
        for draft in (await tables.get("/rows", table="wards.csv"))["table"]["drafts"]:
            await tables.act("/discard", draft)
        await way(tables, "vault")
        assert count_ways_to(tables, "vault") == 1
        assert [await count_records(tables, name) for name in WAYS[way]] == [1] * len(WAYS[way])


TWICE = {**dict.fromkeys([by_apply, by_canary, by_text], 'vault", "vault'), by_grid: "vault vault"}


@pytest.mark.parametrize("way", TWICE)
async def test_a_blocking_finding_refuses_the_change(tmp_path, way):
    async with open_table_bus(tmp_path, CONFIG, FILES) as tables:
        with pytest.raises((Refused, ConfigError), match="W308"):
            await way(tables, TWICE[way])
        assert count_ways_to(tables, "vault") == 0


async def test_a_table_can_be_edited_beside_a_finding_of_the_running_configuration(tmp_path):
    async with open_table_bus(tmp_path, to(CONFIG, 'archive", "archive'), FILES) as tables:
        await by_grid(tables, "vault")
        assert count_ways_to(tables, "vault") == 1


@pytest.mark.parametrize("way", [by_apply, by_canary, by_text, by_schedule, by_approval])
async def test_a_start_after_a_kill_records_the_change_that_it_completes(tmp_path, monkeypatch, way):
    """A copy of the folder after a rename is what a kill there would leave."""
    live, copies, rename = tmp_path / "live", [], Path.rename
    live.mkdir()

    def rename_and_copy(path, to):
        result = rename(path, to)
        if Path(to).name in ("routes.toml", "wards.csv", "labs.csv") or "reject" in Path(to).name:
            copy()
        return result

    def copy():
        ignored = shutil.ignore_patterns("*-shm", "*reserve*")
        copies.append(shutil.copytree(live, tmp_path / str(len(copies)), ignore=ignored))

    async with open_table_bus(live, CONFIG, FILES) as tables:
        with monkeypatch.context() as patch:
            save = applying.save_change
            patch.setattr(Path, "rename", rename_and_copy)
            patch.setattr(applying, "save_change", lambda *given: copy() or save(*given))
            await way(tables, "vault")
    for folder in copies[-1:] if way is by_canary else copies:
        async with open_table_bus(folder) as tables:
            await close_interrupted(create_control_bus(tables.bus))
            assert count_ways_to(tables, "vault") == 1
            assert [await count_records(tables, name) for name in WAYS[way]] == [1] * len(WAYS[way])
    assert copies


@pytest.mark.parametrize("rule", [RULE, ROUTE_RULE], ids=["target", "route"])
async def test_an_old_breach_is_a_problem_until_its_last_row_is_mended(tmp_path, rule):
    async with open_table_bus(tmp_path, CONFIG, {**BROKEN, "policy.toml": rule + b'severity = "warning"'}) as tables:
        (tmp_path / "policy.toml").write_bytes(rule)
        review = await tables.get("/review", draft=(await tables.draft("wards.csv", key="w2", to="news"))["id"])
        assert "indoors" in review["errors"][0]["text"] and not review["can_apply"]
        for key in ("old", "older"):
            assert "indoors" in await (await tables.client.get("/status", headers=bearer("ada"))).text()
            await tables.change("wards.csv", key=key, to="archive")
        assert "indoors" not in await (await tables.client.get("/status", headers=bearer("ada"))).text()


async def test_the_review_shows_a_rule_that_only_warns(tmp_path):
    async with open_table_bus(tmp_path, CONFIG, {**FILES, "policy.toml": RULE + b'severity = "warning"'}) as tables:
        review = await tables.get("/review", draft=(await tables.draft("wards.csv", key="w2", to="news"))["id"])
        assert "indoors" in review["warnings"][0]["text"] and review["can_apply"]


async def test_a_class_that_a_contract_gains_is_a_new_breach_also_at_a_start(tmp_path):
    contract = "contracts/result@1.toml"
    files = {**BROKEN, contract: FILES[contract].replace(b', class = "phi"', b"")}
    waiver = b'[[waive]]\nrule = "indoors"\nat = "target.news"\nreason = "soon"\nuntil = 2001-01-01\n'
    async with open_table_bus(tmp_path, CONFIG, {**files, "policy.toml": RULE + waiver}) as tables:
        (tmp_path / contract).write_bytes(FILES[contract])
        with pytest.raises(ConfigError, match="indoors"):
            await applying.reload(tables.bus)
    assert "does not pass policy.toml" in select_config(tmp_path / "routes.toml", False)[2]
