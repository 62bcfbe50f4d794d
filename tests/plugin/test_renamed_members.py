"""Each former name of the plugin interface is refused with the present one, and none is ignored."""

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from msgspec import Struct
from msgspec.structs import replace
from support.waiting import until

import esb
from esb import Component, ConfigError, Context, Incoming, hook
from esb.cli import esb as command
from esb.clock import SystemClock
from esb.config.contracts.versions import VersionedContract
from esb.plugin.blocking_adapter import open_component
from esb.plugin.context import DecisionTable, Services
from esb.plugin.renamed_members import RenamedMember
from esb.plugin.renames import RENAMED_MEMBERS, describe_fault
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.r]
from = { memory = "r" }
do = [{ own = "" }]
to = ["out"]
"""

VALUES = {
    "takers": ["out"],
    "sets_aside": False,
    "tells": lambda self, message: "is marked",
    "reads": lambda self: ["body.id"],
}
STEP_FIELDS = {"StepMembers": {}, "Fold": {"stateful": True}, "RemoteStep": {"asks": lambda options: ["out"]}}
STRUCTS = ("Component", "Context", "Incoming")
SERVICES = {
    "Auth": esb.Auth,
    "Share": esb.Share,
    "Services": Services,
    "DecisionTable": DecisionTable,
    "Events": esb.Events,
}


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str = ""


class PassOn:
    def apply(self, message: esb.Message) -> list[esb.Message]:
        return [message]


class Plugin:
    def __init__(self, step: Component[Any]) -> None:
        self._step = step

    @hook
    def esb_steps(self) -> list[Component[Any]]:
        return [self._step]


def renames(*interfaces: str) -> Any:
    rows = [(name, former, present) for name in interfaces for former, present in RENAMED_MEMBERS[name].items()]
    return pytest.mark.parametrize(("interface", "former", "present"), rows)


def subclass(base: type, name: str) -> Any:
    return type(base)("Own", (base,), {name: VALUES.get(name, lambda *arguments: None)})


def component(opened: object = None, kind: Any = "step", **fields: Any) -> Component[Options]:
    return Component(
        kind=kind, name="own", about="", options=Options, main="main", example="",
        open=lambda options, context: nullcontext(opened), **fields,
    )  # fmt: skip


def context_with(services: Any = None, **fields: Any) -> Context:
    return Context(name="route.r", folder=Path(), services=services, clock=SystemClock(), **fields)


def test_each_interface_of_the_list_is_tested_here() -> None:
    assert {*STEP_FIELDS, *STRUCTS, *SERVICES, "AdapterMembers", "Contract", "PortOptions"} == set(RENAMED_MEMBERS)


def test_the_former_method_of_a_contract_with_versions_names_the_present_one() -> None:
    with pytest.raises(AttributeError) as caught:
        _ = VersionedContract.found
    assert "write find_version" in describe_fault(caught.value)


@pytest.mark.parametrize(("former", "present"), esb._RENAMED.items())
def test_a_former_import_is_refused(former: str, present: str) -> None:
    assert present in esb.__all__
    with pytest.raises(ImportError, match=f"write {present}"):
        exec(f"from esb import {former}")


@renames(*STRUCTS)
def test_a_former_argument_or_field_is_refused(interface: str, former: str, present: str) -> None:
    make: Any = {"Component": component, "Context": context_with, "Incoming": lambda **more: Incoming(body=b"", **more)}
    value = make[interface]()
    for attempt in (
        lambda: make[interface](**{former: None}),
        lambda: replace(value, **{former: None}),
        lambda: getattr(value, former),
    ):
        with pytest.raises((TypeError, AttributeError)) as raised:
            attempt()
        assert describe_fault(raised.value).endswith(f"write {present}")


@renames(*SERVICES)
def test_the_call_of_a_former_method_is_refused(interface: str, former: str, present: str) -> None:
    service = type("Own", (SERVICES[interface],), {})()
    with pytest.raises(AttributeError) as raised:
        getattr(service, former)
    assert describe_fault(raised.value).endswith(f"write {present}")


def test_an_error_about_another_object_gets_no_hint() -> None:
    with pytest.raises(AttributeError) as raised:
        _ = SimpleNamespace().claim
    assert "Hint" not in describe_fault(raised.value)


@renames(*STEP_FIELDS)
async def test_a_bus_refuses_a_step_with_a_former_member(interface: str, former: str, present: str) -> None:
    step = component(subclass(PassOn, former)(), **STEP_FIELDS[interface])
    with pytest.raises(ConfigError, match=f"E135 .*Own.{former} .* rename it to {present}"):
        async with open_harness(CONFIG, plugins=[Plugin(step)]):
            pass


async def test_a_fold_that_inherits_the_present_method_from_esb_is_refused_too() -> None:
    step = component(subclass(esb.Fold, "over")(), stateful=True)
    with pytest.raises(ConfigError, match="rename it to on_timeout"):
        async with open_harness(CONFIG, plugins=[Plugin(step)]):
            pass


@pytest.mark.parametrize(
    "members",
    [
        {"reads": 0, "tells": ["a"], "sets_aside": lambda self: None},
        {"reads": lambda self, path: b"", "tells": lambda self: ""},
        {"over": lambda self: True, "told": lambda self: True, "lasts": lambda self: 1, "takers": ["a"]},
        {"reads": lambda self: 3, "fields_read": None},
        {"reads": property(lambda self: 1 / 0)},
    ],
)
async def test_a_step_may_use_the_words_for_something_of_its_own(members: dict[str, Any]) -> None:
    step = component(type("Own", (PassOn,), members)())
    async with open_harness(CONFIG, plugins=[Plugin(step)]) as bus:
        await bus.send("r", "one")
        await bus.settled()
        assert bus.targets["out"].bodies == [b"one"]


@pytest.mark.parametrize("blocking", [False, True])
@renames("AdapterMembers")
async def test_only_a_group_of_targets_is_refused_for_a_former_member(
    interface: str, former: str, present: str, blocking: bool
) -> None:
    target = component(subclass(object, former)(), "target", blocking=blocking)
    async with open_component(target, Options(), context_with()) as opened:
        assert opened is not None
    with pytest.raises(RenamedMember, match=f"rename it to {present}"):
        async with open_component(replace(target, targets=lambda options: ["out"]), Options(), context_with()):
            pass


@renames("PortOptions")
def test_the_options_of_a_port_may_have_a_former_name_only_as_an_option(
    interface: str, former: str, present: str
) -> None:
    with pytest.raises(RenamedMember, match=f"rename it to {present}"):
        subclass(esb.PortOptions, former)
    options = type(esb.PortOptions)("Own", (esb.PortOptions,), {"__annotations__": {former: bool}, former: False})
    assert getattr(options(address=":1"), former) is False


@pytest.mark.parametrize("inherits", [False, True])
@renames(*SERVICES)
async def test_a_context_refuses_a_double_with_a_former_method(
    interface: str, former: str, present: str, inherits: bool
) -> None:
    double = subclass(SERVICES[interface] if inherits else object, former)()
    services = SimpleNamespace(decision=lambda name: double, events=lambda subscription: nullcontext(double))
    with pytest.raises(RenamedMember, match=f"rename it to {present}"):
        if interface == "DecisionTable":
            context_with(services).decision("terms")
        elif interface == "Events":
            await context_with(services).events().__aenter__()
        else:
            context_with(**{interface.lower(): double})


class OldAdapter:
    async def run(self, accept: esb.Accept) -> None:
        await accept(Incoming(body=b"", claim="1"))

    async def deliver(self, delivery: esb.Delivery) -> None:
        context_with().left_behind("reference")


class OldAdapters:
    @hook
    def esb_sources(self) -> list[Component[Any]]:
        return [component(OldAdapter(), "source")]

    @hook
    def esb_targets(self) -> list[Component[Any]]:
        return [component(OldAdapter(), "target", idempotent="yes")]


async def test_a_running_adapter_that_uses_a_former_name_fails_with_the_present_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    config = CONFIG.replace('memory = "out"', 'own = "x"').replace('do = [{ own = "" }]', "")
    config += '[route.old]\nfrom = { own = "x" }\nto = ["out"]\n'
    async with open_harness(config, plugins=[OldAdapters()], real=["out"], sources=True) as bus:
        await bus.send("r", "one")
        await until(lambda: "write source_id" in caplog.text, seconds=20)
        await until(lambda: "write load_body" in caplog.text, seconds=20)
        assert "Hint" in caplog.text


STEP_FILE = """
from contextlib import nullcontext
import esb, msgspec

class Options(msgspec.Struct, forbid_unknown_fields=True):
    main: str

class Step:
    MEMBER
    def apply(self, message):
        return [CALL message]

@esb.hook
def esb_steps():
    return [esb.Component(kind="step", name="own", about="Passes on", options=Options, main="main",
        example='{ own = "x" }', open=lambda options, context: nullcontext(Step()), ARGUMENT)]
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("place", "text", "present"),
    [
        ("MEMBER", "sets_aside = False", "stores_bodies"),
        ("MEMBER", "from esb import Told", "ReplyMark"),
        ("ARGUMENT", "harmless=bool", "safe_to_repeat"),
        ("CALL", "esb.Incoming(body=b'', claim='1') and", "source_id"),
    ],
)
def test_the_plugin_check_fails_and_names_the_present_name(place: str, text: str, present: str, tmp_path: Path) -> None:
    code = STEP_FILE.replace(place, text).replace("MEMBER", "").replace("ARGUMENT", "").replace("CALL", "")
    (tmp_path / "own.py").write_text(code)
    result = CliRunner().invoke(command, ["plugin", "check", str(tmp_path / "own.py")])
    assert (result.exit_code, present in result.output) == (1, True), result.output
