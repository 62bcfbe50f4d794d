"""A comparison finds the effect of a change, or names the part that it has left out. It never says "none" of either."""

import json
from pathlib import Path
from typing import Any, get_args

import pytest
from msgspec.structs import fields, replace
from support.table_bus import open_table_bus
from support.users import USERS, user_section

from esb.admin.changes.config_plan import impact_json
from esb.admin.changes.impact_words import describe_impact
from esb.config.loader import load
from esb.config.route_graph import Edge
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.affected_routes import affected_routes
from esb.dry_run.impact import impact_on
from esb.dry_run.touched_parts import TouchedParts
from esb.features.canary.control import start_configured
from esb.features.canary.slot import CanarySlot
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_harness

pytestmark = pytest.mark.slow

REGISTRY = load_plugins()
HEAD = """esb = 2
[bus]
name = "b"
[defaults]
owner = "t@example.org"
safe_to_repeat = true
[target.out]
memory = "out"
[target.bank]
http = "POST http://127.0.0.1:1/bank"
[target.refund]
http = "POST http://127.0.0.1:1/refund"
[target.erp]
http = "POST http://127.0.0.1:1/erp"
"""
PRICE = """{ set = { "body.price" = 'body.n * 7' } }"""
"""Each change makes 700 of the 7."""
WRITE = '{ write = "json" }'
LOG = '{ log = "here" }'


def route(name: str, steps: str, rest: str = 'to = ["out"]', source: str = "") -> str:
    source = source or ('memory = "r"' if name == "r" else "route = true")
    return f'[route.{name}]\nfrom = {{ {source} }}\ndo = [{{ read = "json" }}, {steps}]\n{rest}\n'


def enrich(name: str, value: str = "{body}") -> str:
    return f'{{ enrich = "{name}", with = "{value}", into = "body.got" }}'


PRICING = route("next", f"{PRICE}, {WRITE}")
REPLYING = route("next", "{ reply = '{ {\"price\": body.n * 7} }' }", "")
BY_EDGE: dict[Edge, str] = {
    "handover": route("r", WRITE, 'to = ["route:next"]') + PRICING,
    "response": route("r", WRITE, 'to = [{ target = "erp", response = "route:next" }]') + PRICING,
    "dead": '[target.closed]\nhttp = "POST http://127.0.0.1:1/closed"\ndead_letters = "route:next"\n'
    + route("r", WRITE, 'to = ["closed"]')
    + PRICING,
    "dead copy": '[target.closed]\nhttp = "POST http://127.0.0.1:1/closed"\ndead_letters = "route:next"\n'
    + route("r", WRITE + ', { tap = "closed" }', 'to = ["erp"]')
    + PRICING,
    "call": route("r", f"{enrich('route:next')}, {WRITE}") + REPLYING,
    "topic": route("r", WRITE, 'to = ["topic:sold"]') + route("next", f"{PRICE}, {WRITE}", source='topic = "sold"'),
}
ASKING = {
    "enrich": enrich("NAME"),
    "ask": '{ ask = ["NAME"], into = "body.got" }',
    "loop": '{ loop = "NAME", while = "!has(body.got)", most = 2, into = "body.got" }',
    "saga": '{ saga = [{ ask = "NAME" }], into = "body.got" }',
}


async def send(bus: Harness, *numbers: int) -> None:
    for name, target in bus.targets.items():
        target.answer(*["422" if name == "closed" else Reply(status=200, body=b'{"n": 3}')] * 4 * len(numbers))
    for number in numbers:
        await bus.send("r", json.dumps({"n": number}))
    await bus.settled()


async def plan(text: str, old: str = "* 7", new: str = "* 700") -> tuple[Any, list[str]]:
    """The impact of a change after two messages, and all lines about it."""
    assert old in HEAD + text
    async with open_harness(HEAD + text, sources=True) as bus:
        await send(bus, 1, 2)
        file = bus.bus.config.file
        before = load(file, REGISTRY), REGISTRY
        after = load(file, REGISTRY, text_overrides={file.name: (HEAD + text).replace(old, new)}), REGISTRY
        routes = affected_routes(before[0], after[0])
        impact = impact_json(await impact_on([bus.bus.store.folder], 10, before, after, routes))
    effects = [f"{group['effect']}: {'; '.join(group['details'])}" for group in impact["groups"]]
    return impact, [*describe_impact(impact), *effects]


def has(lines: list[str], *words: str) -> bool:
    return any(all(word in line for word in words) for line in lines)


async def test_untested_messages_are_counted_by_their_cause() -> None:
    impact, lines = await plan(route("r", WRITE), "[route.r]", "[route.other]")
    assert list(impact["untried_causes"].values()) == [impact["untried"]] == [2]
    assert has(lines, "2 messages were not tested", "does not run the route"), lines
    assert not has(lines, "schema registry")


@pytest.mark.parametrize("edge", get_args(Edge))
async def test_a_change_behind_each_kind_of_edge_is_found_with_its_values(edge: Edge) -> None:
    impact, lines = await plan(BY_EDGE[edge])
    assert has(lines, "go to out with different content", "00, was"), lines
    assert (impact["changed"], impact["left_out"]) == (2, [])
    assert impact["looked"] == impact["changed"] + impact["same"]


@pytest.mark.parametrize("step", [name for name in REGISTRY.names("step") if REGISTRY.get("step", name).asks])
async def test_each_step_with_requests_shows_a_changed_request_and_a_changed_called_route(step: str) -> None:
    _, lines = await plan(route("r", f"{PRICE}, {ASKING[step].replace('NAME', 'erp')}, {WRITE}"))
    assert has(lines, "send a request to erp with different content", "price: 1400, was 14"), lines
    assert has(lines, "2 messages were not tested behind a request")
    assert not has(lines, "no longer")
    _, lines = await plan(route("r", f"{ASKING[step].replace('NAME', 'route:next')}, {WRITE}") + REPLYING)
    assert has(lines, "go to out with different content", "1400, was 14"), lines


BY_PRICE = '{ gather = "{body.price > 500}", until = { count = "2", idle = "1h" } }'
FOUND = {
    "with": (route("r", f"{enrich('erp', '{body.n * 7}')}, {WRITE}"), "send a request to erp"),
    "named map of a request": (
        route("r", '{ enrich = "erp", with = { map = "m" }, into = "body.got" }') + "[map.m]\nprice = 'body.n * 7'\n",
        "send a request to erp",
    ),
    "inline map of a request": (
        route("r", """{ enrich = "erp", with = { price = 'body.n * 7' }, into = "body.got" }"""),
        "send a request to erp",
    ),
    "inherited steps": (
        f'do = [{PRICE}, {WRITE}]\n[target.twin]\nlike = "erp"\n' + route("r", enrich("twin")),
        "send a request to twin",
    ),
    "map of the asked target": (
        f"do = [{{ map = \"m\" }}, {WRITE}]\n[map.m]\nprice = 'body.n * 7'\n" + route("r", f"{enrich('erp')}, {WRITE}"),
        "send a request to erp",
    ),
    "steps of an undo target": (
        f"do = [{PRICE}, {WRITE}]\n" + route("r", f'{{ saga = [{{ ask = "bank", undo = "erp" }}] }}, {WRITE}'),
        "be undone, after a failure, by a request to erp",
    ),
    "nested call that asks": (
        route("r", f"{enrich('route:mid')}, {WRITE}")
        + route("mid", f"{enrich('erp')}, {enrich('route:next', '{body.got}')}, {{ reply = '{{body}}' }}", "")
        + REPLYING,
        "go to out",
    ),
    "delivery of a called route": (
        route("r", f"{enrich('route:next')}, {WRITE}")
        + route("next", f"{{ reply = '{{body}}' }}, {PRICE}, {WRITE}", 'to = ["bank"]'),
        "go to bank",
    ),
    "reply": (route("r", "{ reply = '{body.n * 7}' }"), "get a reply of route r"),
    "reply before a request": (route("r", f"{{ reply = '{{body.n * 7}}' }}, {enrich('erp')}, {WRITE}"), "get a reply"),
    "header of a reply": (route("r", "{ reply = '{body}', headers = { x-a = '{body.n * 7}' } }"), "headers of a reply"),
    "answers": (route("r", "{ answers = '{body.n * 7}' }", ""), "addressee of a reply"),
    "copy before a request": (
        route("r", f'{PRICE}, {{ tap = "bank" }}, {{ remove = ["body.price"] }}, {enrich("erp")}, {WRITE}'),
        "go to bank",
    ),
    "header of an event": (
        route("r", """{ set = { "header.x-a" = 'string(body.n * 7)' } }""", 'to = ["topic:sold"]'),
        "headers to topic:sold",
    ),
    "key of a later route": (
        route("r", WRITE, 'to = ["route:next"]') + route("next", WRITE, 'once = "{body.n * 7}"\nto = ["out"]'),
        "the idempotency key of a part or a later route",
    ),
    "aggregated message": (
        route("r", """{ gather = "all", until = { count = "2", idle = "1h" } }, { map = "m" }, """ + WRITE)
        + "[map.m]\nmore = '(size(body) - 1) * 7'\n",
        "go to out",
    ),
    "key of a group": (
        route("r", f"{PRICE}, {BY_PRICE}, {{ map = 'm' }}, {WRITE}") + "[map.m]\ncount = 'size(body)'\n",
        "differ in the key of a group",
    ),
    "request of a part": (
        route(
            "r", f"""{{ set = {{ "body.l" = '[body]' }} }}, {{ split = "body.l" }}, {enrich("erp", "{body.n * 7}")}"""
        ),
        "send a request to erp",
    ),
}


@pytest.mark.parametrize("name", FOUND)
async def test_a_changed_output_is_found(name: str) -> None:
    text, effect = FOUND[name]
    impact, lines = await plan(text)
    assert has(lines, effect), lines
    assert impact["changed"] and not impact["left_out"]


@pytest.mark.parametrize(
    ("step", "old", "new", "effect"),
    [
        ("{ reply = '{body}', status = 200 }", "200", "201", "the status or the addressee of a reply"),
        ('{ delay = "10m" }', "10m", "20m", "the time to out"),
    ],
)
async def test_a_changed_status_or_time_is_found(step: str, old: str, new: str, effect: str) -> None:
    assert has((await plan(route("r", step), old, new))[1], effect)


@pytest.mark.parametrize(
    ("field", "shown"), [("price", ('{body.price}: "', '00", was "')), ("password", ("changed, the value is hidden",))]
)
@pytest.mark.parametrize(("step", "effect"), [(LOG, "to api"), (enrich("api"), "of a request to api")])
async def test_another_address_is_shown_with_its_values(
    field: str, shown: tuple[str, ...], step: str, effect: str
) -> None:
    target = f'[target.api]\nhttp = "POST http://127.0.0.1:1/{{body.{field}}}"\n'
    _, lines = await plan(target + route("r", f"{PRICE.replace('price', field)}, {step}, {WRITE}", 'to = ["api"]'))
    assert has(lines, f"differ in the address {effect}", *shown), lines


HIDDEN = """{ set = { "body.password" = '"hunter" + string(body.n * 7)' } }, { set = { "body.x" = 'body.password' } },
{ remove = ["body.password"] }"""


@pytest.mark.parametrize("edge", ["handover", "call"])
async def test_a_hidden_value_that_a_later_route_copies_is_not_shown(edge: Edge) -> None:
    later = route("next", f"{HIDDEN}, {{ reply = '{{body}}' }}, {WRITE}")
    _, lines = await plan(BY_EDGE[edge].partition("[route.next]")[0] + later)
    assert has(lines, 'x: "***"'), lines
    assert not has(lines, "hunter")


RARE = f"""cases = [{{ name = "big", when = "body.n > 99", do = [{PRICE}, {WRITE}], to = ["bank"] }},
{{ name = "rest", otherwise = true, to = ["out"] }}]"""
SKIPPED = PRICE.replace("} }", "}, if = 'body.n > 99' }")
VARIABLE = "[var]\nf = 7\n"
LEFT_OUT = {
    "case": (route("r", LOG, RARE), "* 7", "* 700", "route r, case big"),
    "step with if": (route("r", f"{SKIPPED}, {WRITE}"), "* 7", "* 700", "route r, step set (do 2)"),
    "variable": (
        VARIABLE + route("r", f"{SKIPPED.replace('7', 'var.f')}, {WRITE}"), "f = 7", "f = 8", "route r, step set",
    ),
    "optional variable": (
        VARIABLE + route("r", f"{SKIPPED.replace('7', 'var.?f.orValue(1)')}, {WRITE}"), "= 7", "= 8", "route r, step set",
    ),
    "variable of ok": ("ok = 'var.f > 1'\n" + VARIABLE + route("r", WRITE, 'to = ["erp"]'), "= 7", "= 0", "target erp (ok)"),
    "variable of an order": (
        VARIABLE + route("r", WRITE, 'order_by = "{body.n % var.f}"\nto = ["out"]'), "= 7", "= 1", "route r (order_by)",
    ),
    "variable of a business key": (
        VARIABLE + route("r", WRITE, 'keys = { a = "{body.n * var.f}" }\nto = ["out"]'), "= 7", "= 1", "route r (keys)",
    ),
    "idle route": (route("r", WRITE) + route("idle", PRICE, source='memory = "i"'), "* 7", "* 8", "route idle:"),
    "no dead letter": (BY_EDGE["dead"].replace("closed", "open"), "* 7", "* 700", "route next:"),
    "address": (route("r", WRITE, 'to = ["erp"]'), "1/erp", "1/other", "target erp (http)"),
    "inherited address": (
        '[target.twin]\nlike = "erp"\n' + route("r", enrich("twin")), "1/erp", "1/other", "target twin (http)",
    ),
    "map of a question": (
        """ask_first = { target = "find", with = { map = "m" }, arrived = "status == 200", not_arrived = "status == 404" }
[target.find]\nhttp = "POST http://127.0.0.1:1/find"\nonly_reads = true\n[map.m]\nn = 'size(raw) * 7'\n"""
        + route("r", WRITE), "* 7", "* 8", "target erp (ask_first)",
    ),
    "unmatched": (route("r", LOG, f'{RARE}\nunmatched = "park"'), '"park"', '"dead"', "route r, unmatched"),
    "cache": (route("r", enrich("erp").replace(" }", ', cache = "1m" }')), '"1m"', '"1h"', "route r, the times"),
    "aggregation": (
        route("r", '{ gather = "all", until = { count = "2", idle = "1h" } }'), '"2"', '"3"', "route r, step gather",
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", LEFT_OUT)
@pytest.mark.soak(ci_step=3)
async def test_a_part_that_was_not_compared_is_named_and_the_plan_does_not_say_none(name: str) -> None:
    *change, part = LEFT_OUT[name]
    _, lines = await plan(*change)
    assert lines[0].startswith("not everything was compared; routing and content stay the same for"), lines
    assert has(lines, f"not compared: {part}"), lines


@pytest.mark.parametrize(
    "text", [*BY_EDGE.values(), FOUND["nested call that asks"][0], FOUND["steps of an undo target"][0]]
)
async def test_a_change_without_effect_that_was_compared_says_none(text: str) -> None:
    _, [line] = await plan(text, "body.n * 7", "7 * body.n")
    assert line.startswith("none of the last")


async def test_a_step_that_is_added_before_a_saga_changes_none_of_its_requests() -> None:
    saga = '{ saga = [{ ask = "bank", undo = "refund" }, { ask = "erp" }] }'
    _, lines = await plan(route("r", saga), saga, f'{{ log = "here" }}, {saga}')
    assert lines == ["none of the last 2 messages would change"]


async def test_each_field_of_a_route_and_a_target_is_left_out_until_a_message_reaches_it() -> None:
    remarks = {"place", "folder", "about", "owner", "contact", "runbook", "why", "review_by", "was", "names"}
    own_tests = {"do", "cases", "to", "component", "options", "has_default_concurrency", "ask_first"}
    own_tests |= {"table", "decision", "number_keys"}
    async with open_harness(HEAD + route("r", WRITE)) as bus:
        config = bus.bus.config
    for section, name, kind in (("routes", "r", RouteSpec), ("targets", "out", TargetSpec)):
        specs = getattr(config, section)
        for field in {field.name for field in fields(kind)} - remarks - own_tests:
            changed = replace(config, **{section: {**specs, name: replace(specs[name], **{field: "other"})}})
            assert TouchedParts(config, changed).left_out(), field


TABLE = '[lookup.sites]\ncsv = "sites.csv"\nkey = "code"\neditors = ["edda"]\n' + USERS + user_section("edda", "editor")
PLANT = 'lookup("sites", "A").plant'
RARELY = "if = 'body.n > 99' }"


@pytest.mark.parametrize(
    ("text", "line"),
    [
        (f"do = [{{ map = 'm' }}, {WRITE}]\n[map.m]\nplant = '{PLANT}'\n" + route("r", enrich("erp")), "a request to erp"),
        (route("r", f"{enrich('route:next')}, {WRITE}") + route("next", f"{{ reply = '{{{PLANT}}}' }}", ""), "go to out"),
        (route("r", WRITE, 'to = [{ target = "erp", response = "route:next" }]')
         + route("next", f"{{ set = {{ 'body.p' = '{PLANT}' }} }}, {WRITE}"), "go to out"),
        (route("r", f"{{ template = 'text', file = 'maps/letter.txt', {RARELY}"), "not compared: route r, step template"),
        (route("r", f"{{ set = {{ 'body.p' = 'lookup(body.t, \"A\")' }}, {RARELY}, {WRITE}"), "not compared: route r, step set"),
    ],
)  # fmt: skip
async def test_the_review_of_a_table_finds_each_use_or_names_it(tmp_path: Path, text: str, line: str) -> None:
    config = HEAD.replace('name = "b"', 'admin = "127.0.0.1:1"') + text + TABLE
    files = {"lookups/sites.csv": b"code,plant\nA,1000\n", "maps/letter.txt": f"{{{{ {PLANT} }}}}".encode()}
    async with open_table_bus(tmp_path, config, files) as tables:
        await send(tables.harness, 1, 2)
        review = await tables.get("/review", draft=(await tables.draft("sites.csv", code="A", plant="3000"))["id"])
    assert has([*review["summary"], *(item["text"] for item in review["effects"])], line), review["summary"]
    assert not has(review["summary"], "none of")


async def try_for_real(text: str, *numbers: int, share: str = "100%") -> tuple[bool, list[str], int]:
    """Whether a trial is proven after these messages, the parts that it has left out, and its different messages."""
    canary = f'canary = {{ config = "next.toml", share = "{share}", undo_if = [], for = "1s" }}\n[defaults]'
    files = {"next.toml": (HEAD + text).replace("* 7", "* 700")}
    async with open_harness(HEAD.replace("[defaults]", canary) + text, files=files, sources=True) as bus:
        await start_configured(bus.bus)
        trial = bus.bus.parts[CanarySlot].trial
        assert trial is not None
        for at in range(0, len(numbers), 50):
            await send(bus, *numbers[at : at + 50])
        await bus.advance(2)
        await trial.update()
        await bus.settled()
        return trial.is_proven, trial.evidence.left_out, trial.evidence.total.differ


async def test_a_canary_is_not_proven_until_a_message_has_reached_the_changed_case() -> None:
    is_proven, left_out, _ = await try_for_real(route("r", LOG, RARE), *[1] * 100)
    assert not is_proven
    assert has(left_out, "route r, case big")
    assert await try_for_real(route("r", LOG, RARE), *[1] * 100, 100) == (True, [], 1)


PUBLISHER = route("r", f"{PRICE}, {WRITE}", 'to = ["topic:sold"]')
ONLY_CHEAP = 'cases = [{ when = \'body.price < 100 && source.topic != ""\', to = ["out"] }]'
SUBSCRIBER = route("billing", LOG, source='topic = "sold"')
FAILING_SUBSCRIBERS = {
    "subscriber": route("billing", LOG, ONLY_CHEAP, 'topic = "sold"'),
    "second topic": route("relay", LOG, 'to = ["topic:relayed"]', 'topic = "sold"')
    + route("billing", LOG, ONLY_CHEAP, 'topic = "relayed"'),
}
BILLING_LEFT_OUT = "route billing: it subscribes to topic:sold, whose events change"


async def test_a_subscriber_is_left_out_only_if_its_events_change() -> None:
    impact, _ = await plan(PUBLISHER + SUBSCRIBER)
    assert (impact["left_out"], impact["counts"]["fails"]) == ([BILLING_LEFT_OUT], 0)
    impact, _ = await plan(PUBLISHER + SUBSCRIBER, new="* (3 + 4)")
    assert impact["left_out"] == []


@pytest.mark.parametrize("way", FAILING_SUBSCRIBERS)
async def test_a_failure_behind_a_changed_event_is_found(way: str) -> None:
    impact, lines = await plan(PUBLISHER + FAILING_SUBSCRIBERS[way])
    assert impact["counts"]["fails"] == 2
    assert has(lines, "fail in route billing behind a topic and be held")


async def test_a_subscriber_that_has_failed_before_is_no_new_failure() -> None:
    impact, _ = await plan(PUBLISHER + FAILING_SUBSCRIBERS["subscriber"].replace("< 100", "< 0"))
    assert impact["counts"]["fails"] == 0


async def test_the_review_of_a_table_finds_a_subscriber_that_would_fail(tmp_path: Path) -> None:
    routes = PUBLISHER.replace("body.n * 7", f"int({PLANT})") + FAILING_SUBSCRIBERS["subscriber"]
    config = HEAD.replace('name = "b"', 'admin = "127.0.0.1:1"') + routes + TABLE
    async with open_table_bus(tmp_path, config, {"lookups/sites.csv": b"code,plant\nA,10\n"}) as tables:
        await send(tables.harness, 1)
        review = await tables.get("/review", draft=(await tables.draft("sites.csv", code="A", plant="3000"))["id"])
    assert {"the last message would fail", f"not compared: {BILLING_LEFT_OUT}"} <= set(review["summary"])


@pytest.mark.parametrize(
    "subscriber",
    [FAILING_SUBSCRIBERS["subscriber"] + 'off = "retired"\n', route("billing", enrich("erp"), source='topic = "sold"')],
    ids=["off", "asks"],
)
async def test_a_subscriber_that_is_off_or_needs_a_response_is_named_and_holds_no_change_back(subscriber: str) -> None:
    impact, _ = await plan(PUBLISHER + subscriber)
    assert (impact["left_out"], impact["counts"]["fails"]) == ([BILLING_LEFT_OUT], 0)


async def test_a_canary_names_the_subscriber_of_a_changed_event_and_can_be_proven() -> None:
    assert await try_for_real(PUBLISHER + SUBSCRIBER, *[1] * 100) == (True, [BILLING_LEFT_OUT], 100)


BEFORE_A_REQUEST = route("r", f"{PRICE}, {WRITE}", 'to = ["route:next"]') + route(
    "next", f"{enrich('erp', '{body.n}')}"
)
UNREAD_REPLY = (
    FOUND["reply"][0] + '[[waive]]\ncode = "W782"\nat = "route.r"\nreason = "no reader"\nuntil = 2099-12-31\n'
)


@pytest.mark.soak(ci_step=4)
@pytest.mark.parametrize("text", [*BY_EDGE.values(), BEFORE_A_REQUEST, FOUND["with"][0], UNREAD_REPLY])
@pytest.mark.parametrize("share", ["0%", "100%"])
async def test_a_canary_compares_each_message_once_behind_each_kind_of_edge(text: str, share: str) -> None:
    assert await try_for_real(text, 1, 2, share=share) == (False, [], 2)
