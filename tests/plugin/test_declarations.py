"""Lint, planning and trust follow from what a component declares: a copy of a shipped one under another name is treated
like the original, and a wrong declaration or member is an error."""

import re
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from functools import cache
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import Struct, defstruct
from msgspec.structs import replace
from support import held_items
from support.small_configs import HEAD, found, loaded, registry

from esb import (
    CodecMembers,
    Component,
    ConfigError,
    Delivery,
    Message,
    OptionError,
    StepEffect,
    TreeRules,
    hook,
)
from esb.config.tools.hot_reload_rules import same_source
from esb.plugin.members import AdapterMembers, FoldMembers, StepMembers
from esb.plugin.registry import Registry, load_plugins
from esb.testing.harness import open_harness

SECTIONS = """[target.out]
memory = "out"
[target.ordered]
memory = "ordered"
order_by = "{header.key}"
[map.small]
id = "body.id"
"""
CONTRACT = "[field]\nid = { required = true }\n"


class Plugin:
    def __init__(self, *components: Component[Any]) -> None:
        self._components = components

    @hook
    def esb_steps(self) -> list[Component[Any]]:
        return [one for one in self._components if one.kind == "step"]

    @hook
    def esb_sources(self) -> list[Component[Any]]:
        return [one for one in self._components if one.kind == "source"]

    @hook
    def esb_targets(self) -> list[Component[Any]]:
        return [one for one in self._components if one.kind == "target"]

    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        return [one for one in self._components if one.kind == "codec"]


@cache
def copies() -> Plugin:
    """The shipped steps, codecs and some sources with upper-case names, and opened by code of this module."""

    def copy(one: Component[Any]) -> Component[Any]:
        kind = defstruct("Any", [(one.main, str, "")], bases=(one.options,)) if one.kind == "codec" else one.options
        return replace(one, name=one.name.upper(), options=kind, open=lambda *given: one.open(*given))

    keys = [(kind, name) for kind, name in registry().components if kind == "step"]
    keys += [("codec", "csv"), ("codec", "xml"), ("source", "topic"), ("source", "timer")]
    return Plugin(*(copy(registry().components[key]) for key in keys))


@cache
def with_copies() -> Registry:
    return load_plugins(extra=[copies()])


def route(steps: str, to: str = "out", source: str = 'memory = "in"') -> str:
    return f'{HEAD}{SECTIONS}[route.r]\nfrom = {{ {source} }}\ndo = [{steps}]\nto = ["{to}"]\n'


def with_originals(text: str) -> str:
    return re.sub(r"\b[A-Z_]{3,}\b", lambda word: word[0].lower(), text)


def problems(text: str, plugins: Registry) -> list[str]:
    every = found(text, plugins=plugins, **{"contracts__order@1": CONTRACT})
    return [f"{one.code} {one.line}:{one.column} {one.message}".lower() for one in every]


READ = '{READ="json"}, '
LINTED = [
    ("E179", route(READ + READ)),
    ("E178", route('{WRITE="json"}')),
    ("E178", route('{SET={"body.a"="1"}}')),
    ("E178", route('{REMOVE=["body.a"]}')),
    ("E178", route('{TAP="ordered", mask=true}')),
    ("E178", route(READ + '{STORE_BODY_OVER="1kB"}, {MAP="small"}')),
    ("E178", route(READ + '{WRITE="json"}, {REPAIR="order@1", set={"body.id"="1"}}')),
    ("E175", route(READ + '{MAP="small"}')),
    ("E175", route(READ + '{CASES=[{otherwise=true, do=[{MAP="small"}]}]}')),
    ("E207", route(READ + '{MAP="none"}')),
    ("E216", route(READ + '{MAP="small"}, {KEEP="true", reason="r"}, {EXPIRE="1h"}, {LOG="{body.none}"}')),
    ("E355", route(READ + '{DECIDE="none", into="body.a"}')),
    ("E355", route(READ + '{ENRICH="none", with="{body.id}", into="body.a"}')),
    ("E206", route(READ + '{ASK=["out", "none"], into="body.a"}')),
    ("E661", route('{SAGA=[{ask="ordered"}], bad="note"}')),
    ("E340", route(READ + '{SPLIT="body.a"}, {SPLIT="body.b"}')),
    ("E340", route(READ + '{REPAIR="order@1", do=[{FETCH_BODY=true}]}')),
    ("E341", route(READ + '{GATHER="split"}')),
    ("E366", route(READ + '{EXPIRE="1h"}, {SPLIT="body.a"}')),
    ("E367", route('{DELAY="1s"}', to="ordered")),
    ("W340", route(READ + '{GATHER="{body.id}", until={count="2"}}')),
    ("W301", route(READ + '{MAP="small", into="body.a"}')),
    ("W306", route(READ + '{CHECK="order@1"}, {SET={"header.a"="\'b\'"}}, {KEEP="body.idd != 1", reason="r"}')),
    ("W309", route('{READ="json", indent=2}')),
    ("E172", route("""{SET={"header.password"='"word"'}}""")),
    ("W327", route(READ + '{WRITE="CSV"}')),
    ("W368", route("", source='TIMER = "t", cron = "0 0 2 * * *"')),
    ("W603", route("", source='TOPIC = "nobody.publishes"')),
]


@pytest.mark.slow
@pytest.mark.parametrize(("code", "text"), LINTED, ids=[code for code, _ in LINTED])
def test_a_copy_of_a_shipped_component_gets_the_same_lint(code: str, text: str) -> None:
    expected = problems(with_originals(text), registry())
    assert any(line.startswith(code.lower()) for line in expected), expected
    assert problems(text, with_copies()) == expected


RUN = [
    ('{READ="CSV"}, {SPLIT="rows"}, {MAP="small"}, {WRITE="json"}', "id,x\n1,a\n2,b\n", [b'{"id":"1"}', b'{"id":"2"}']),
    (
        READ + '{SPLIT="body"}, {CHECK="order@1"}, {GATHER="split", whole=false}, {WRITE="json"}',
        '[{"id":1},{}]',
        [b'[{"id":1}]'],
    ),
    ('{STORE_BODY_OVER="1B"}, {FETCH_BODY=true}', "large", [b"large"]),
]


@pytest.mark.parametrize(("steps", "body", "sent"), RUN, ids=["map", "gather", "reference"])
@pytest.mark.slow
async def test_copies_of_shipped_steps_are_planned_and_run_alike(steps: str, body: str, sent: list[bytes]) -> None:
    plans = []
    for text in (with_originals(route(steps)), route(steps)):
        async with open_harness(text, files={"contracts/order@1.toml": CONTRACT}, plugins=[copies()]) as bus:
            await bus.send("r", body)
            await bus.settled()
            assert sorted(bus.targets["out"].bodies) == sent
            compiled = (await bus.bus.planners.planner("r", bus.bus.config.hash)).route
            plans.append((compiled.streaming, compiled.stops, [(one.kind, one.foreign) for one in compiled.steps]))
    assert plans[0] == plans[1]


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str


def own(opened: object = None, kind: Any = "step", name: str = "own", **fields: Any) -> Component[Options]:
    return Component(
        kind=kind, name=name, about="", options=Options, main="main", example="",
        open=lambda options, context: nullcontext(opened), **fields,
    )  # fmt: skip


def test_lint_follows_the_fields_through_a_step_only_when_it_declares_its_effect() -> None:
    text = route('{read="json"}, {map="small"}, {own="body.new"}, {log="{body.new}{body.none}"}, {write="json"}')
    declared = own(effect=lambda options: StepEffect(body="same", sets=(options.main,)))
    (problem,) = [line for line in problems(text, load_plugins(extra=[Plugin(declared)])) if line[0] == "e"]
    assert problem.startswith("e216") and 'no field "none"' in problem
    assert not [line for line in problems(text, load_plugins(extra=[Plugin(own())])) if line[0] == "e"]


class Watch:
    def __init__(self, **members: Any) -> None:
        self.bodies: list[Any] = []
        vars(self).update(members)

    def apply(self, message: Message) -> Sequence[Message]:
        self.bodies.append(message.body)
        return (message,)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trusted", "foreign", "is_copied"), [(True, False, False), (False, False, True), (True, True, True)]
)
async def test_only_a_trusted_step_gets_the_tree_itself(trusted: bool, foreign: bool, is_copied: bool) -> None:
    first, second = Watch(), Watch(foreign=foreign)
    plugin = Plugin(own(first, name="first", trusted=True), own(second, trusted=trusted))
    async with open_harness(route('{read="json"}, {first=""}, {own=""}'), plugins=[plugin]) as bus:
        await bus.send("r", '{"id": 1}')
    assert first.bodies == second.bodies == [{"id": 1}]
    assert (first.bodies[0] is not second.bodies[0]) == is_copied


@pytest.mark.parametrize("trusted", [True, False])
def test_only_a_trusted_source_stays_open_when_a_map_changes(trusted: bool) -> None:
    plugins = load_plugins(extra=[Plugin(own(kind="source", trusted=trusted))])
    text = route("", source='own = ""')
    before, after = (loaded(one, plugins=plugins) for one in (text, text.replace("body.id", "body.number")))
    assert same_source(before, before.routes["r"].sources[0], after, after.routes["r"].sources[0]) == trusted


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ({"traits": lambda options: ["row"]}, 'unknown trait "row"'),
        ({"effect": lambda options: "same"}, "a str as its effect"),
        ({"effect": lambda options: StepEffect(body="sane")}, "'sane'"),
        ({"effect": lambda options: StepEffect(sets="body.a")}, "$.sets"),
        ({"effect": lambda options: StepEffect(body="parts")}, "has no option once"),
    ],
)
def test_a_wrong_declaration_is_an_error(fields: dict[str, Any], fault: str) -> None:
    (problem,) = problems(route('{own=""}'), load_plugins(extra=[Plugin(own(**fields))]))
    assert problem.startswith("e135") and fault in problem


MEMBERS = [
    (StepMembers, "blocking", True, "yes"),
    (StepMembers, "foreign", True, "yes"),
    (StepMembers, "stores_bodies", False, []),
    (StepMembers, "contract", SimpleNamespace(secret=()), "order@1"),
    (StepMembers, "explain_result", str, "a text"),
    (StepMembers, "fields_read", list, ["body.id"]),
    (FoldMembers, "needs_only_last", True, "yes"),
    (FoldMembers, "max_size", 10, "10MB"),
    (CodecMembers, "keeps", bool, False),
    (CodecMembers, "whole", True, bool),
    (CodecMembers, "personal", ("PID",), "PID"),
    (CodecMembers, "encode_plain", bytes, True),
    (CodecMembers, "divides", bool, True),
    (CodecMembers, "decimal_mark", ",", b","),
    (CodecMembers, "columns", ["id"], 3),
    (CodecMembers, "encoding", "cp037", 37),
    (AdapterMembers, "receiving_members", ["erp"], "erp"),
]


@pytest.mark.parametrize(("kind", "name", "right", "wrong"), MEMBERS, ids=[one[1] for one in MEMBERS])
def test_a_member_is_read_and_a_wrong_one_is_refused(kind: Any, name: str, right: Any, wrong: Any) -> None:
    assert kind.of(object()) == kind.of(SimpleNamespace(**{name: None})) == kind()
    assert kind.of(SimpleNamespace(**{name: right})) == kind(**{name: right})
    with pytest.raises(OptionError, match=f"{name} is of type {type(wrong).__name__}"):
        kind.of(SimpleNamespace(**{name: wrong}))


@pytest.mark.parametrize(
    ("component", "steps", "fault"),
    [
        (own(Watch(contract="C-17")), '{own=""}', "Watch.contract is of type str"),
        (own(Watch(whole="yes"), kind="codec"), '{read="own"}', "Watch.whole is of type str"),
    ],
)
async def test_a_bus_does_not_start_with_a_wrong_member(component: Component[Any], steps: str, fault: str) -> None:
    with pytest.raises(ConfigError, match=f"E135 .*{fault}"):
        async with open_harness(route(steps), plugins=[Plugin(component)]):
            pass


async def test_a_bus_does_not_start_when_a_step_lacks_a_member_of_its_effect() -> None:
    component = own(Watch(), effect=lambda options: StepEffect(body="same", contract="a"))
    with pytest.raises(ConfigError, match="lacks contract"):
        async with open_harness(route('{own=""}'), plugins=[Plugin(component)]):
            pass


@pytest.mark.slow
@pytest.mark.parametrize(("format", "body", "held"), [("XML", "<a/>", 0), ("json", '{"a": {}}', 1)])
async def test_only_a_format_with_elements_may_lack_the_list_of_a_gather(format: str, body: str, held: int) -> None:
    text = route(f'{{read="{format}"}}, {{split="body.a.b"}}, {{gather="split"}}, {{write="json"}}')
    async with open_harness(text, plugins=[copies()]) as bus:
        await bus.send("r", body)
        await bus.settled()
        assert len(await held_items.groups(bus.bus.store, "quarantine")) == held


class Pipelined:
    def __init__(self) -> None:
        self.calls: set[str] = set()

    async def deliver(self, delivery: Delivery) -> None:
        self.calls.add("single")

    async def deliver_pipelined(self, deliveries: Mapping[int, Delivery], results: dict[int, Any]) -> None:
        self.calls.add("pipelined")
        results.update(dict.fromkeys(deliveries))


@pytest.mark.slow
@pytest.mark.parametrize("trusted", [True, False])
async def test_only_a_trusted_target_is_pipelined(trusted: bool) -> None:
    target = Pipelined()
    text = route('{read="json"}, {split="body"}', to="own") + '[target.own]\nown = ""\nconcurrency = 32\n'
    async with open_harness(text, plugins=[Plugin(own(target, kind="target", trusted=trusted))], real=["own"]) as bus:
        await bus.send("r", "[1, 2, 3, 4, 5, 6]")
        await bus.settled()
    assert target.calls and ("pipelined" in target.calls) == trusted


@pytest.mark.slow
@pytest.mark.parametrize(
    ("codec", "step", "body", "passes_only_with_rules"),
    [
        ("json", '{ check = "order@1" }', '{"id": "1"}', False),
        ("xml", '{ set = { "body.a" = "1" } }, { check = "a@1" }', "<a/>", True),
        ("xml", """{ keep = 'body.a.b != "1"', reason = "r" }""", "<a><b>1</b><b>2</b></a>", False),
        ("hl7", """{ keep = 'body.PID.5.1 == "DOE"', reason = "r" }""", "MSH|^~\\&|A\rPID|1||||DOE\r", True),
        ("hl7", """{ set = { "body.PID.5.2" = '"JANE"' } }""", "MSH|^~\\&|A\rPID|1||||DOE\r", True),
    ],
)
async def test_a_tree_follows_the_rules_that_its_codec_declares(
    codec: str, step: str, body: str, passes_only_with_rules: bool
) -> None:
    files = {
        "contracts/order@1.toml": '[field]\nid = { type = "int" }\n',
        "contracts/a@1.xsd": '<schema xmlns="http://www.w3.org/2001/XMLSchema"><element name="a"/></schema>',
    }
    original = registry().components["codec", codec]
    options = defstruct("Options", [("format", str, "theirs")], bases=(original.options,), kw_only=True)
    copy = replace(original, name="theirs", options=options)
    passed = []
    for one in (copy, replace(copy, tree=TreeRules())):
        text = route(f'{{ read = "theirs" }}, {step}')
        async with open_harness(text, files=files, plugins=[Plugin(one)]) as bus:
            await bus.send("r", body)
            await bus.settled()
            passed.append(bool(bus.targets["out"].received))
    assert passed == [passes_only_with_rules, not passes_only_with_rules]
