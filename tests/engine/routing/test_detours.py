"""A stop in the store does not change what a route does. Each rule runs on each detour, live and as a dry run."""

import logging
from typing import Any, NamedTuple

import pytest
from support import held_items
from support.example_steps import example_step
from support.small_configs import lint_messages

from esb import Reply
from esb.admin.store.dead_letter_queries import Selection
from esb.config.sections.stateful import runs_from_store
from esb.dry_run.replan import Replanner
from esb.engine.routing.purpose import previewing
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.staged.open_messages import message_with_answers
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_harness

HEAD = 'esb = 2\ndefaults.owner = "tests@example.org"\nvar.limit = 5\ntarget.side.memory = "side"\n'
LOOKUP, FILES = 'lookup.names = { csv = "names.csv", key = "id" }\n', {"lookups/names.csv": "id,name\na,Ann\n"}
BODY, SENT = '{"id": "a", "n": 1, "rows": [{"id": "a", "n": 1}]}', {"x-mark": "sent"}
STOPS = {
    "ask": '{ ask = "API", into = "local.found" }',
    "enrich": '{ enrich = "API", with = "{body.id}", into = "local.found" }',
    "fetch_body": "{ fetch_body = true }",
    "gather": '{ gather = "{body.id}", until = { count = "1", max_age = "1s" } }',
    "loop": '{ loop = "API", while = "!has(body.found)", most = 2, into = "body.found" }',
    "resequence": '{ resequence = "{body.n}", gap = "1s" }',
    "saga": '{ saga = [{ ask = "API" }] }',
    "split": '{ split = "body.rows" }',
}
ORDER, DELAY = 'order_by = "{body.id}"', '{ delay = "2m" }'


def mark(expression: str) -> str:
    return f"""{{ set = {{ "header.x-mark" = '{expression}' }} }}"""


class Rule(NamedTuple):
    """A step, and the header of the deliveries: those that come at once, and all that come in the end."""

    step: str
    at_once: list[str | None]
    in_the_end: list[str | None]
    keys: str = ""


RULES = {
    "set": Rule(mark('header["x-mark"] + "!"'), ["sent!"], ["sent!"]),
    "remove": Rule('{ remove = ["header.x-mark"] }', [None], [None]),
    "filter": Rule('{ keep = "body.n > 5", reason = "small" }', [], []),
    "bad": Rule(mark("string(10 / (var.limit - 5) + body.n)"), [], ["11"]),
    "tap": Rule('{ tap = "side" }', ["sent"], ["sent"]),
    "log": Rule('{ log = "seen {body.id}" }', ["sent"], ["sent"]),
    "lookup": Rule(mark('lookup("names", body.id).name'), ["Ann"], ["Ann"]),
    "delay": Rule(DELAY, [], ["sent"]),
    "expire": Rule('{ expire = "20s" }', [], []),
    "once": Rule("", ["sent"], ["sent"], 'once = "{body.id}"'),
}


class Detour(NamedTuple):
    """The steps around a rule, and keys of the route. With `is_next`, `after` and `keys` are in a second route."""

    before: str = ""
    after: str = ""
    keys: str = ""
    is_next: bool = False
    has_cache: bool = True

    @property
    def keeps_times(self) -> bool:
        """Where it is false, `esb check` reports `delay` and `expire`."""
        return not ("gather" in self.after or (self.keys if self.is_next else "split" in self.after))


FORMS = STOPS | {
    "rows": '{ split = "body.rows", size = 10 }',
    "skipped split": '{ split = "body.rows", if = "body.n > 5" }',
    "two stops": f"{STOPS['enrich']}, {STOPS['saga']}",
}
DETOURS = {
    "plain": Detour(),
    "order_by": Detour(keys=ORDER),
    "next route": Detour(is_next=True),
    "next route, order_by": Detour(keys=ORDER, is_next=True),
    **{f"{name} before": Detour(before=step) for name, step in STOPS.items() if name != "gather"},
    **{f"{name} after": Detour(after=step) for name, step in FORMS.items()},
    **{f"next route, {name}": Detour(after=step, is_next=True) for name, step in FORMS.items()},
}
CACHED = {name: it for name, it in DETOURS.items() if it.keys or "API" in it.before + it.after or "fetch_body" in name}
UNCACHED = {f"{name}, no cache": it._replace(has_cache=False) for name, it in CACHED.items()}
SAMPLE = {
    "plain", "order_by", "order_by, no cache", "next route, order_by", "ask after", "enrich after, no cache",
    "fetch_body before", "gather after", "loop before", "resequence after", "next route, saga", "split before",
    "next route, split", "rows after", "skipped split after", "two stops after",
}  # fmt: skip
"""Each form and each position occurs. The other pairs are `soak`."""
CASES = [
    pytest.param(detour, id=name, marks=[] if name in SAMPLE else [pytest.mark.soak])
    for name, detour in (DETOURS | UNCACHED).items()
]


def route(name: str, source: str, steps: list[str], keys: str, to: str) -> str:
    do = ", ".join(['{ read = "json" }', *filter(None, steps), '{ write = "json" }'])
    return f'[route.{name}]\nfrom = {{ {source} }}\n{keys}\ndo = [{do}]\nto = ["{to}"]\n'


def routes_of(name: str, step: str, detour: Detour, keys: str = "") -> str:
    """The way from the source `name` to the target `name`."""
    target = f'file = "out"\nname = "{name}.txt"\nappend = true' if "size" in detour.after else f'memory = "out-{name}"'
    text, source = f'[target.{name}]\n{target}\n[target.API]\nmemory = "API"\n', f'memory = "{name}"'
    if detour.is_next:
        text += route(name, source, [step], keys, f"route:{name}-next")
        text += route(f"{name}-next", "route = true", [detour.after], detour.keys, name)
    else:
        text += route(name, source, [detour.before, step, detour.after], f"{keys}\n{detour.keys}", name)
    return text.replace("API", f"{name}-api")


def marks(bus: Harness, target: str) -> list[str | None]:
    return [item.headers.get("x-mark") for item in bus.targets[target].taken]


async def dry_run(bus: Harness, name: str, uid: str) -> list[tuple[Any, ...]]:
    """The header of each delivery that the stored message would get, its delay, and whether it expires."""
    engine = bus.bus
    row = await engine.store.query(message_with_answers, uid, engine.store.bodies.file)
    replanner = Replanner(engine.config, engine.planners.all(), engine.services.codec, engine.watchdog)
    with previewing():
        result = replanner.plan(row, to_compare=True)
    return [
        (
            (plan.headers if one.headers is None else one.headers).get("x-mark"),
            round(one.due - row.accepted_at),
            bool(one.expires),
        )
        for plan in result.with_inner()
        for one in plan.deliveries
        if one.target == name
    ]


def test_every_step_that_stops_a_message_is_a_detour():
    plugins = load_plugins()
    steps = [plugins.get("step", name) for name in plugins.names("step")]
    assert {step.name for step in steps if step.asks or runs_from_store(example_step(step))} == STOPS.keys()
    assert SAMPLE.issubset(DETOURS | UNCACHED)
    assert [form for form in FORMS if form not in " ".join(SAMPLE)] == []


@pytest.mark.slow
@pytest.mark.parametrize("detour", CASES)
@pytest.mark.soak(ci_step=2)
async def test_each_rule_gives_the_result_of_the_plain_route(detour, caplog):
    caplog.set_level(logging.INFO, "esb.steps")
    rules = {name: rule for name, rule in RULES.items() if detour.keeps_times or name not in ("delay", "expire")}
    text = HEAD + LOOKUP + "".join(routes_of(name, rule.step, detour, rule.keys) for name, rule in rules.items())
    async with open_harness(text, files=FILES) as bus:
        if not detour.has_cache:
            bus.bus.store.kept.max_bytes = 0
        uids = {}
        for name in [*rules, "once"]:
            bus.targets[f"{name}-api"].answer(*[Reply(body=b'{"a": 1}')] * 3)
            bus.targets[name].answer(*["down for 40s"] * (name == "expire"))
            uids[name] = (await bus.send(name, BODY, headers=SENT)).id
        await bus.advance(3)
        assert {name: marks(bus, name) for name in rules} == {name: rule.at_once for name, rule in rules.items()}
        assert sum(bus.bus.services.row_counters["lookup.names"].take().values()) == 1
        if "API" in detour.after:
            assert ({*marks(bus, "set-api")}, {*marks(bus, "remove-api")}) == ({"sent!"}, {None})

        await bus.apply_config(text.replace("limit = 5", "limit = 6"))
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.advance(125)
        assert {name: marks(bus, name) for name in rules} == {name: rule.in_the_end for name, rule in rules.items()}

        timed = {"delay": [("sent", 120, False)], "expire": [("sent", 0, True)]}
        planned = {name: timed.get(name, [(one, 0, False) for one in rule.in_the_end]) for name, rule in rules.items()}
        assert {name: await dry_run(bus, name, uids[name]) for name in rules} == planned
        assert marks(bus, "side") == ["sent"]
        assert caplog.text.count("seen a") == 1


@pytest.mark.soak(ci_step=4)
@pytest.mark.slow
@pytest.mark.parametrize("detour", CACHED.values(), ids=CACHED)
async def test_a_turn_or_a_request_runs_no_step_again(detour, monkeypatch):
    monkeypatch.delattr("esb.engine.staged.request_reply.restore")
    monkeypatch.delattr("esb.engine.staged.request_reply.plan_in_turn")
    async with open_harness(HEAD + routes_of("r", RULES["set"].step, detour)) as bus:
        bus.targets["r-api"].answer(*[Reply(body=b'{"a": 1}')] * 3)
        await bus.send("r", BODY, headers=SENT)
        await bus.settled()
        assert marks(bus, "r") == ["sent!"]


@pytest.mark.slow
@pytest.mark.parametrize("step", ["delay", "expire"])
def test_the_check_reports_exactly_the_detours_that_do_not_keep_a_time(step):
    def is_reported(detour: Detour) -> bool:
        lines = lint_messages(HEAD + routes_of("r", RULES[step].step, detour))
        return any(code in line for line in lines for code in ("E366", "E784", "W364"))

    assert [name for name, detour in DETOURS.items() if is_reported(detour) == detour.keeps_times] == []
    assert not is_reported(Detour(before=STOPS["gather"]))
    assert not is_reported(Detour(after=f"{STOPS['enrich']}, {STOPS['gather']}"))  # the time is that of the request


async def test_a_draft_that_is_filtered_before_the_first_stop_leaves_no_key():
    steps = routes_of("r", RULES["filter"].step, DETOURS["fetch_body after"], RULES["once"].keys)
    async with open_harness(HEAD + steps) as bus:
        await bus.send("r", '{"id": "a", "n": 1}')
        await bus.send("r", '{"id": "a", "n": 9}', headers=SENT)
        await bus.settled()
        assert marks(bus, "r") == ["sent"]


async def test_a_lookup_in_a_request_counts_once():
    step = STOPS["enrich"].replace("body.id", "lookup('names', body.id).name")
    async with open_harness(HEAD + LOOKUP + routes_of("r", step, Detour()), files=FILES) as bus:
        bus.targets["r-api"].answer(Reply(body=b"{}"))
        await bus.send("r", BODY)
        await bus.settled()
        assert list(bus.bus.services.row_counters["lookup.names"].take().values()) == [1]


async def test_a_group_without_parts_has_the_headers_from_before_the_split():
    detour = Detour(after=f'{STOPS["split"]}, {RULES["filter"].step}, {{ gather = "split" }}')
    async with open_harness(HEAD + routes_of("r", RULES["set"].step, detour)) as bus:
        await bus.send("r", BODY, headers=SENT)
        await bus.advance(1)
        assert marks(bus, "r") == ["sent!"]


async def test_the_stored_times_are_not_seen_by_expressions_nor_given_to_copies_and_groups():
    seen = mark('string("esb times" in source)')
    detour = Detour(after=f"{seen}, {RULES['tap'].step}, {STOPS['gather']}", is_next=True)
    async with open_harness(HEAD + routes_of("r", DELAY, detour)) as bus:
        await bus.send("r", BODY)
        await bus.advance(2)
        assert marks(bus, "r") == ["false"]
        rows = await bus.bus.store.read(lambda db: db.execute("SELECT made, source FROM message").fetchall())
        assert [made for made, source in rows if b"esb times" in (source or b"")] == ["route"]


@pytest.mark.parametrize("between", ["", STOPS["fetch_body"]], ids=["at once", "after a further stop"])
async def test_a_message_that_is_released_behind_resequence_is_no_duplicate_of_itself(between):
    detour = Detour(before=", ".join(filter(None, [STOPS["resequence"], between])))
    text = HEAD + routes_of("r", RULES["bad"].step, detour)
    async with open_harness(text) as bus:
        for number in (1, 3, 2, 1):  # in turn, after a gap, late, and a duplicate
            await bus.send("r", f'{{"n": {number}}}')
            await bus.advance(2)
        for config in (text, text.replace("limit = 5", "limit = 6")):
            await bus.apply_config(config)
            for kind in ("quarantine", "parked"):
                await held_items.release(bus.bus.store, kind, Selection(), OperatorAction(what="release"))
            bus.bus.outbound.wake()
            await bus.advance(2)
        assert sorted(marks(bus, "r")) == ["11", "12", "13"]
