"""Every key that chooses an outcome takes the same words, and each word has the same effect at each of them."""

import asyncio
import json
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from support.message_outcomes import balanced, fate

from esb.cli import esb
from esb.config.loader import load_with_problems
from esb.errors import Invalid
from esb.plugin.registry import load_plugins
from esb.plugin.steps import OUTCOME_WORDS
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
DEFAULTS
[retry.short]
transient = { attempts = 2, first = "1s" }
[target.crm]
http = "GET http://127.0.0.1:1/customers/{body}"
ok = 'status in [200, 404]'
retry = "short"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[lookup.products]
csv = "products.csv"
key = "sku"
[decision.terms]
csv = "terms.csv"
when = { sku = 'body.sku' }
[route.r]
from = { http = "POST /r", reply = "200 after delivered" }
do = [{ read = "json" }, STEPS{ write = "json" }]
ROUTE
"""
FILES = {"lookups/products.csv": "sku,name,dead\nA,Bolt,no\n", "lookups/terms.csv": "sku,pays,dead\nA,at once,no\n"}
PLAIN_FILES = {name: text.replace("dead", "old") for name, text in FILES.items()}
TO = 'to = ["erp"]'
CASES = """cases = [{ when = 'body.sku == "A"', to = ["erp"] }]"""
LOOKUP = '{ enrich = "products", with = "{body.sku}", into = "body.x", KEY }, '
DECIDE = '{ decide = "terms", into = "body.x", KEY }, '
REQUEST = '{ enrich = "crm", with = "{body.sku}", into = "body.x", KEY }, '
ASKED = REQUEST.replace("KEY", 'miss = "null"')
FAILS = """{ set = { "body.x" = 'body.absent' }, KEY }, """
SPLIT = '{ split = "body.lines" }, '

PLACES = {
    "defaults.bad": (FAILS.replace(", KEY", ""), TO, "KEY"),
    "defaults.unmatched": ("", CASES, "KEY"),
    "route.bad": (FAILS.replace(", KEY", ""), f"{TO}\nKEY", ""),
    "route.unmatched": ("", f"{CASES}\nKEY", ""),
    "step.bad": (FAILS, TO, ""),
    "enrich.miss": (LOOKUP, TO, ""),
    "decide.miss": (DECIDE, TO, ""),
    "loop.left": ("""{ loop = [{ log = "again" }], while = 'body.sku != ""', most = 2, KEY }, """, TO, ""),
    "keep.else": ("""{ keep = 'body.sku == "A"', reason = "unknown article", KEY }, """, TO, ""),
    "part.else": (SPLIT + """{ keep = 'body.sku == "A"', reason = "unknown article", KEY }, """, TO, ""),
    "ask.missing": ('{ ask = "crm", with = "{body.sku}", into = "body.x", KEY }, ', TO, ""),
    "ask of a list.missing": ('{ ask = ["crm"], with = "{body.sku}", into = "body.x", KEY }, ', TO, ""),
    "request.miss": (REQUEST, TO, ""),
    "request.bad": (REQUEST, TO, ""),
    "pages.miss": (REQUEST.replace("KEY", "items = 'body.data', KEY"), TO, ""),
    "after a request.bad": (ASKED + FAILS, TO, ""),
    "after a request.miss": (ASKED + LOOKUP, TO, ""),
    "after a request.unmatched": (ASKED, f"{CASES}\nKEY", ""),
    "part.bad": (SPLIT + FAILS, TO, ""),
    "part.miss": (SPLIT + LOOKUP, TO, ""),
    "request of a part.miss": (SPLIT + REQUEST, TO, ""),
    "part.unmatched": (SPLIT, f"{CASES}\nKEY", ""),
}
"""Steps, the rest of the route and the defaults, by the place and the key."""
STATES = {"quarantine": "quarantined", "park": "unmatched", "drop": "dropped", "dead": "dead"}
BODY = json.dumps({"sku": "Z", "lines": [{"sku": "Z"}]})


def config_text(place: str, value: str, key: str = "") -> str:
    steps, route, defaults = PLACES[place]
    text = CONFIG.replace("STEPS", steps).replace("ROUTE", route).replace("DEFAULTS", defaults)
    text = text.replace("200 after delivered", "202 after stored") if SPLIT in steps else text
    return text.replace("KEY", f"{key or place.partition('.')[2]} = {value}")


def spell(place: str, word: str) -> str:
    if word == "reply":
        return '"reply 404"'
    return f'{{ {word} = "not found" }}' if place.endswith(".miss") else f'"{word}"'


def findings(folder: Path, text: str, files: dict[str, str] = PLAIN_FILES) -> dict[str, str]:
    """The hints of `esb check` about outcomes, by their codes."""
    _, problems = load_with_problems(write_config(folder, text, files), load_plugins(), {})
    return {item.code: item.hint for item in problems if item.code[0] == "E" or item.code in ("W304", "W309", "W367")}


async def call(bus: Harness, **headers: str) -> tuple[int, dict[str, Any]]:
    """Sends a message that nobody knows, and returns the status and the body of the reply."""
    sender = asyncio.ensure_future(bus.send("r", BODY, headers=headers))
    await bus.run_until_done(600, sender)
    try:
        reply = sender.result().reply
    except Invalid as refusal:
        return refusal.status, {}
    return (202, {}) if reply is None else (reply.status, json.loads(reply.body))


async def states(bus: Harness) -> list[str]:
    query = "SELECT state FROM message WHERE state <> 'split'"
    return await bus.bus.store.query(lambda db: [state for (state,) in db.execute(query)])


def test_the_places_have_every_option_of_a_step_that_takes_an_outcome() -> None:
    registry = load_plugins()
    for step in filter(None, (registry.get("step", name) for name in registry.names("step"))):
        names = {field.encode_name for field in msgspec.structs.fields(step.options)}
        for key in names & {"miss", "missing", "bad", "unmatched", *step.outcomes}:
            assert f"{step.name}.{key}" in PLACES


@pytest.mark.soak(ci_step=3)
@pytest.mark.parametrize("word", OUTCOME_WORDS)
@pytest.mark.parametrize("place", PLACES)
async def test_each_word_has_the_same_effect_at_each_key(place: str, word: str, tmp_path: Path) -> None:
    text = config_text(place, spell(place, word))
    if word == "reply" and SPLIT in text:
        assert findings(tmp_path, text).keys() in ({"E176"}, {"W304"})
        return
    assert findings(tmp_path, text) == {}
    async with open_harness(text, files=PLAIN_FILES) as bus:
        bus.targets["crm"].answer(Reply(status=404))
        status, _ = await call(bus)
        if word == "reply":
            assert status == 404
            assert await states(bus) == (["dropped"] if bus.targets["crm"].received else [])
        else:
            assert await states(bus) == [STATES[word]]
        assert not bus.targets["erp"].received
        assert not await states(bus) or await balanced(bus)


@pytest.mark.parametrize("place", [place for place in PLACES if "part" not in place])
async def test_no_key_drops_a_message_by_a_reply_after_a_write(place: str) -> None:
    text = config_text(place, '"reply 404"').replace('{ read = "json" }, ', '{ read = "json" }, { ask = "erp" }, ')
    async with open_harness(text, files=PLAIN_FILES) as bus:
        bus.targets["crm"].answer(Reply(status=404))
        status, _ = await call(bus)
        assert (status, await states(bus), len(bus.targets["erp"].received)) == (502, ["quarantined"], 1)


@pytest.mark.parametrize("place", ["request.miss", "request.bad", "pages.miss"])
@pytest.mark.parametrize("word", ["drop", "reply"])
async def test_a_target_that_fails_does_not_make_a_key_unknown(place: str, word: str) -> None:
    async with open_harness(config_text(place, spell(place, word)), files=FILES) as bus:
        bus.targets["crm"].answer("down", "down")
        status, _ = await call(bus)
        assert (status, await states(bus)) == (502, ["quarantined"])


async def test_a_refusal_that_no_sender_waits_for_is_quarantined() -> None:
    text = config_text("request.miss", '"reply 404"').replace('first = "1s"', 'first = "5m"')
    async with open_harness(text, files=FILES) as bus:
        bus.targets["crm"].answer("down", Reply(status=404))
        status, body = await call(bus)
        await bus.advance(600)
        state, reason = await fate(bus, body["id"])
        assert (status, state) == (202, "quarantined")
        assert reason.endswith("Its sender no longer waits")


async def test_a_duplicate_gets_the_same_refusal() -> None:
    text = config_text("request.miss", '"reply 404 no such customer"') + 'once = "{body.sku}"\n'
    async with open_harness(text, files=FILES) as bus:
        bus.targets["crm"].answer(Reply(status=404))
        status, body = await call(bus)
        assert (status, body["detail"], body["code"]) == (404, "no such customer", "M354")
        assert await call(bus) == (status, body)


@pytest.mark.parametrize(
    ("place", "text"),
    [(place, "drop") for place in ("enrich.miss", "decide.miss", "request.miss", "pages.miss")]
    + [("enrich.miss", text) for text in ("dead", "quarantine", "Park", "drop it", "Reply 404", "reply404", "NULL")],
)
async def test_a_value_like_an_outcome_stays_a_value_and_is_warned_of(place: str, text: str, tmp_path: Path) -> None:
    doubtful = config_text(place, f'"{text}"')
    [(code, hint)] = findings(tmp_path, doubtful).items()
    assert code == "W367"
    outcome, value = hint.removeprefix("write ").removesuffix(" for the value").split(" for the outcome, or ")
    for advice in (outcome, value):
        assert findings(tmp_path, doubtful.replace(f'miss = "{text}"', advice)) == {}
    if text == "drop":
        for config in (doubtful, config_text(place, '"drop"', "default")):
            assert await delivered_value(config) == "drop"


async def delivered_value(text: str) -> Any:
    async with open_harness(text, files=FILES) as bus:
        bus.targets["crm"].answer(Reply(status=404))
        await call(bus)
        return json.loads(bus.targets["erp"].bodies[0])["x"]


@pytest.mark.parametrize("place", ["enrich.miss", "decide.miss"])
async def test_a_row_with_a_column_of_the_table_stays_a_row(place: str, tmp_path: Path) -> None:
    text = config_text(place, '{ dead = "no" }')
    assert 'bad = { dead = "not found" } for the outcome' in findings(tmp_path, text, FILES)["W367"]
    assert await delivered_value(text) == {"dead": "no"}


@pytest.mark.parametrize("place", ["request.miss", "pages.miss"])
def test_an_outcome_that_may_be_a_response_of_the_target_is_warned_of(place: str, tmp_path: Path) -> None:
    hint = findings(tmp_path, config_text(place, '{ dead = "no" }'))["W367"]
    assert hint == 'write miss = { dead = "not found" } for the outcome, or default = { dead = "no" } for the value'
    assert findings(tmp_path, config_text(place, '{ dead = "no" }', "default")) == {}


@pytest.mark.parametrize(
    "value", ['"dark"', '"Park Lane"', '"reply later"', '{ reply = "Sorry" }', "{ drop = 0 }", "[]"]
)
def test_other_values_have_no_warning(value: str, tmp_path: Path) -> None:
    assert findings(tmp_path, config_text("request.miss", value)) == {}


@pytest.mark.parametrize("place", [place for place in PLACES if "part" not in place])
def test_each_key_refuses_a_status_that_is_no_refusal(place: str, tmp_path: Path) -> None:
    assert "E141" in findings(tmp_path, config_text(place, '"reply 200"'))


def test_a_reply_to_a_sender_that_does_not_wait_is_warned_of(tmp_path: Path) -> None:
    text = config_text("request.miss", '"reply 404"').replace("200 after delivered", "202 after stored")
    assert "let the sender wait" in findings(tmp_path, text)["W304"]


def test_a_miss_needs_no_ok_in_its_target(tmp_path: Path) -> None:
    text = config_text("request.miss", '"reply 404"').replace("ok = 'status in [200, 404]'", "")
    assert findings(tmp_path, text) == {}


def test_a_test_of_the_configuration_can_expect_the_refusal(tmp_path: Path) -> None:
    scenario = f"""[[test]]
name = "unknown"
route = "r"
given = {{ text = '{BODY}' }}
answers = {{ crm = [{{ status = 404 }}] }}
expect = {{ reply = 404, state = "dropped" }}
"""
    file = write_config(tmp_path, config_text("request.miss", '"reply 404"') + scenario, FILES)
    result = CliRunner().invoke(esb, ["test", "-f", str(file)])
    assert "1 passed, 0 failed" in result.output, result.output
