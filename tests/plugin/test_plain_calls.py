"""Code of others gets plain texts, and a text that it hands on keeps its type."""

import json
import marshal
from contextlib import nullcontext
from typing import Any

import msgspec
import pytest
from support import held_items
from support.written_bodies import route_config

from esb import Component, Decoded, Folded, Inner, Question, Receipt, Reply, Template, hook
from esb.config.loader import load
from esb.plugin import hookspecs
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

READ = '{ read = "csv", delimiter = ";", decimal = ",", types = { no = "text", due = "date" } }'
BODY = "no;qty;due\n1.10;1.250;2026-03-01\n"
SPLIT = '{ split = "rows" }'
RESULT = """{ set = { body = '[body.qty * 1, body.no == "1.1"]' } }, { write = "json" }"""
MORE = """
[bus]
plugins = "plugins"
[target.api]
memory = "api"
[target.own]
own = "x"
label = "{string(body.no)}"
[lookup.rates]
csv = "rates.csv"
key = "no"
decimal = ","
[decision.rates]
csv = "rates.csv"
decimal = ","
when = { no = '1' }
[map.copy]
no = 'body.no'
qty = 'body.qty'
"""
FUNCTIONS = """
import json, marshal

def same(message):
    marshal.dumps([message.body, message.local, message.parent, dict(message.headers)])
    return message

def moves(message):
    return message.with_body(dict(message.body["rows"][0]))

def rebuilds(message):
    return message.with_body(json.loads(json.dumps(message.body)))

def nests(message):
    message.body["free"]["qty"] = message.body["qty"]
    return message.with_body(message.body)

def spoils(message):
    message.body["qty"] = "1"
    return message
"""
FILES = {"lookups/rates.csv": "no;rate\n1;1,5\n", "plugins/pricing.py": FUNCTIONS}
VARIABLES = '{ set = { "local.q" = "body.qty", "header.no" = "body.no" } }'
AS_OWN = (
    '{ set = { "body.qty" = "1250" } }, { write = "json" }, { read = "own" }, '
    '{ set = { "body.no" = "string(body.no)" } }'
)

WAYS = {
    "esb_functions": [f"""{SPLIT}, {{ set = {{ body = '{{"qty": own(body.qty), "no": own([body])[0].no}}' }} }}"""],
    "esb_steps": [
        f'{SPLIT}, {VARIABLES}, {{ python = "pricing:same" }}',
        '{ split = "rows", carry = { q = "body.rows[0].qty" } }, { python = "pricing:same" }',
        '{ python = "pricing:moves" }',
        f'{SPLIT}, {{ python = "pricing:rebuilds" }}',
        f"""{SPLIT}, {{ set = {{ "body.free.a" = "1" }} }}, {{ python = "pricing:nests" }}, """
        '{ set = { "body.qty" = "body.free.qty" } }',
        f'{SPLIT}, {{ maps = "x" }}',
        f'{SPLIT}, {{ block = "x", steps = [{{ set = {{ "body.qty" = "int(body.qty * 1)" }} }}] }}',
        f'{SPLIT}, {{ asks = "api" }}',
        f'{SPLIT}, {{ folds = "x" }}',
    ],
    "esb_codecs": [
        f'{SPLIT}, {{ tap = "api" }}',
        f'{SPLIT}, {AS_OWN}, {{ run = ["/bin/cat"] }}, {{ read = "json", types = {{ no = "text" }} }}',
    ],
    "esb_targets": [f'{SPLIT}, {VARIABLES}, {{ tap = "own" }}'],
    "esb_sources": [],
}
"""Steps between READ and RESULT. A source has no message: it gets values only from its context, as a target does."""
WITHOUT_VALUES = {"esb_authenticators", "esb_secrets"}


def plain(value):
    marshal.dumps(value)  # refuses a subclass of str
    return value


class Own:
    """Is each kind of component but a block, and a step that sends requests."""

    media_type = "text/x-own"

    def __init__(self, context):
        self._context = context

    def apply(self, message):
        context = self._context
        assert plain(context.expression("[body.qty, string(1), int(body.qty * 1)]").evaluate(message))[2] == 1250
        plain([context.template("{body.no}").fill(message), dict(context.lookup("rates").rows)])
        plain([dict(rule.gives) for rule in context.decision("rates").matching_rules(message)])
        return [message.with_body(plain(context.mapping("copy").apply(message)))]

    def decode(self, data):
        return Decoded(json.loads(data))

    def encode(self, tree, memory=None):
        return msgspec.json.encode(tree)

    async def deliver(self, delivery):
        codec = self._context.codec("csv", {"delimiter": ";"})
        plain([codec.decode(b"a;b\n1,5;2\n").tree, [part.tree for part in codec.parts([b"a;b\n1,5;2\n"], "rows")]])
        plain([dict(delivery.headers), dict(delivery.values), self._context.expression("string(1)").evaluate({})])
        Plugin.sent.append(delivery.values["label"])
        return Receipt()


class Block:
    def around(self, message, run):
        return [after.with_body(plain(after.body)) for after in run(0, message.with_body(plain(message.body)))]


class Asks:
    targets, timeout = ("api",), None

    def __init__(self, context):
        self._codec = context.codec

    def asks(self, message):
        return [Question.about("api", message, plain(message.body)["no"], self._codec("json"))]

    def enough(self, answers, left):
        return not left

    def reuse_seconds(self, answer):
        return 0.0

    def answered(self, message, answers):
        plain([message.body, answers["api"].tree(self._codec)])
        return [message]


class Folds:
    version, of_parts = 1, False

    def key(self, message):
        return plain(message.body["no"])

    def fold(self, state, message, now):
        return Folded(state=message.body, item=plain(message.body), ends="one")

    def on_timeout(self, state, now):
        return Folded()

    def explain(self, message):
        return ""

    def body(self, items):
        return plain(items[0])


class Plugin:
    sent: list[str]

    def __init__(self):
        Plugin.sent = []

    @hook
    def esb_functions(self):
        return {"own": plain}

    @hook
    def esb_codecs(self):
        return [declare("codec", "own", Own)]

    @hook
    def esb_targets(self):
        return [declare("target", "own", Own, idempotent="yes")]

    @hook
    def esb_steps(self):
        return [
            declare("step", "maps", Own, trusted=True),
            declare("step", "block", lambda context: Block(), inner=lambda options: [Inner(("steps",), options.steps)]),
            declare("step", "asks", Asks, asks=lambda options: ["api"]),
            declare("step", "folds", lambda context: Folds(), stateful=True),
        ]


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    label: Template = Template("")
    steps: list[Any] = []


def declare(kind, name, make, **more):
    return Component(
        kind=kind, name=name, about="for tests", options=Options, main="name", example="",
        open=lambda options, context: nullcontext(make(context)), **more,
    )  # fmt: skip


async def outcome(steps, folder):
    """The bodies that arrive, and the reasons of refusals."""
    more = MORE.replace('memory = "api"', 'memory = "api"\ndo = [{ write = "own" }]') if "tap" in steps else MORE
    config = route_config(f"{READ}, {steps}, {RESULT}", more)
    body = BODY.replace("1.250", "1250,0") if 'tap = "api"' in steps else BODY  # the writer would refuse thousands
    file = write_config(folder, config, FILES)
    registry = load_plugins(folder / "plugins", extra=[Plugin()])
    async with open_config_harness(load(file, registry), registry, folder / "data", real=["own"]) as bus:
        bus.targets["api"].answer(Reply(body=b'{"n": "1.075"}', media_type="application/json"))
        await bus.send("r", body)
        await bus.settled()
        refused = [letter.reason for letter in await held_items.found(bus.bus.store, "quarantine")]
        assert bool(bus.targets["api"].bodies) == ('"api"' in steps)
        assert Plugin.sent == ["1.10"] * ('tap = "own"' in steps)
        return refused or [json.loads(body) for body in bus.targets["out"].bodies]


def test_each_hook_is_tried_or_gets_no_values():
    assert {name for name in vars(hookspecs) if name.startswith("esb_")} == {*WAYS, *WITHOUT_VALUES}


@pytest.mark.slow
@pytest.mark.parametrize("steps", [steps for ways in WAYS.values() for steps in ways])
async def test_a_text_is_plain_for_others_and_has_its_type_behind_them(steps, tmp_path):
    assert await outcome(steps, tmp_path) == [[1250, False]]


@pytest.mark.slow
async def test_a_change_in_place_is_still_noticed(tmp_path):
    [reason] = await outcome(f'{SPLIT}, {{ python = "pricing:spoils" }}', tmp_path)
    assert "changed the body in place" in reason
