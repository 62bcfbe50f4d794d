"""A plan and a rollback name the protection of data that goes away."""

import asyncio

import pytest
from msgspec.structs import replace
from support.page_bus import open_page_bus

from esb.admin.changes.applying import reload, roll_back
from esb.admin.changes.config_plan import build_plan, describe_warnings
from esb.admin.changes.lost_protection import describe_lost_protection
from esb.admin.changes.plan_basis import PlanBasis
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

REGISTRY = load_plugins()
TOKENIZE, TAP = '{ tokenize = ["body.no"] }', '{ tap = "copy" }'
LOST = "loses a protection on the way to "


def text(steps="", target="", value="body.no", to='"lab"', name="orders"):
    return f"""esb = 2
[bus]
hide = ["no"]
[defaults]
owner = "tests@example.org"
[secrets]
field-key = "file:key"
hmac_lab = "file:key"
[map.line]
no = '{value}'
[target.lab]
memory = "lab"
do = [{target}]
[target.copy]
memory = "copy"
[route.{name}]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {steps}]
to = [{to}]
"""


def lost(folder, before, after, registry=REGISTRY, files=({}, {})):
    sides = []
    for name, written, more in zip("ab", (before, after), files, strict=True):
        (folder / name).mkdir(exist_ok=True)
        sides.append((load(write_config(folder / name, written, more), registry), registry))
    return [note["text"].removeprefix(LOST) for note in describe_lost_protection(*sides)]


@pytest.mark.parametrize(
    ("step", "what"),
    [
        *((f'{{ {name} = ["body.no"] }}', f"step {name} of body.no") for name in ("tokenize", "encrypt", "hash")),
        ('{ remove = ["body.no", "body.other"] }', "step remove of body.no"),
        ('{ pgp_encrypt = "secret:field-key" }', "step pgp_encrypt of the body"),
        ('{ set = { "body.no" = "base64.encode(sha256(body.no))" } }', "function sha256 of body.no"),
        ("""{ set = { "body.no" = 'hmac(body.no, "secret:hmac_lab")' } }""", "function hmac of body.no"),
    ],
)
def test_a_removed_step_is_named_and_an_added_or_moved_one_is_not(tmp_path, step, what):
    assert lost(tmp_path, text(step), text()) == lost(tmp_path, text(target=step), text()) == [f"lab: the {what}"]
    assert lost(tmp_path, text(), text(step)) == lost(tmp_path, text(step), text(target=step)) == []


@pytest.mark.parametrize("earlier", ["", 'dead_letters = "copy"'])
def test_the_original_of_a_dead_letter_has_no_protection(tmp_path, earlier):
    before = text(TOKENIZE).replace("do = []", earlier)
    after = text(TOKENIZE).replace("do = []", 'dead_letters = { to = "copy", original = true }')
    assert lost(tmp_path, before, after) == ["route:lab-dead-letters: the step tokenize of body.no"]
    assert lost(tmp_path, after, after) == []


def test_targets_that_share_a_route_for_dead_letters_may_change_places(tmp_path):
    before = text(target=TOKENIZE, to='"copy", "lab"').replace("\nmemory", '\ndead_letters = "route:failed"\nmemory')
    before += '[route.failed]\nfrom = { route = true }\nto = ["failed"]\n[target.failed]\nmemory = "failed"'
    assert lost(tmp_path, before, before.replace('"copy", "lab"', '"lab", "copy"')) == []


MAP, WITH_IF = '{ map = "line" }, { write = "json" }', TOKENIZE.replace(" }", ', if = "has(body.a)" }')
BOTH, STEP = '"lab", "copy"', "the step tokenize of body.no"


@pytest.mark.parametrize(
    ("before", "after", "found"),
    [
        (text(MAP, value="sha256(body.no)"), text(MAP), ["lab: the function sha256 of body.no"]),
        (text('{ tokenize = ["body.a", "body.no"] }'), text('{ tokenize = ["body.a"] }'), [f"lab: {STEP}"]),
        (text(TOKENIZE, to=BOTH), text(target=TOKENIZE, to=BOTH), [f"copy: {STEP}"]),
        (text(f"{TOKENIZE}, {TAP}"), text(f"{TAP}, {TOKENIZE}"), [f"copy: {STEP}"]),
        (text('{ tap = "copy", mask = true }'), text(TAP), ["copy: the mask of tap"]),
        (text('{ tap = "copy", mask = true }'), text(), []),
        (text(TOKENIZE), text(WITH_IF), [f"lab: {STEP} gets another `if`"]),
        (text(WITH_IF), text(TOKENIZE), []),
        (text(TOKENIZE), text(name="renamed", to='"copy"'), [f"copy: {STEP}"]),
        (text(target=TOKENIZE), text(target=TOKENIZE, to=BOTH), []),
    ],
    ids=range(10),
)
def test_each_way_to_a_recipient_is_compared(tmp_path, before, after, found):
    assert lost(tmp_path, before, after) == found


def test_a_function_in_the_file_of_a_template_is_named(tmp_path):
    written = text('{ template = "text", file = "maps/a.txt" }')
    files = {"maps/a.txt": "no {sha256(body.no)}"}, {"maps/a.txt": "no {body.no}"}
    assert lost(tmp_path, written, written, files=files) == ["lab: the function sha256 of body.no"]


def test_a_function_of_a_plugin_counts_by_its_declaration(tmp_path):
    def blur(value):
        return "x"

    registry = replace(REGISTRY, functions={**REGISTRY.functions, "blur": blur})
    assert lost(tmp_path, text(MAP, value="blur(body.no)"), text(MAP), registry) == []
    blur.protects = True
    assert lost(tmp_path, text(MAP, value="blur(body.no)"), text(MAP), registry) == [
        "lab: the function blur of body.no"
    ]


@pytest.mark.slow
async def test_the_plan_and_the_rollback_warn(tmp_path):
    async with open_page_bus(tmp_path, text(), {"key": "k" * 40}) as page:
        bus, warning = page.harness.bus, f"route orders {LOST}lab: {STEP}"
        earlier = bus.config
        (tmp_path / "routes.toml").write_text(text(TOKENIZE))
        await reload(bus)
        basis = PlanBasis(config=bus.config, registry=bus.registry, running=True, exact=True, file=bus.config.file)
        plan = await asyncio.to_thread(build_plan, basis, earlier, bus.registry, 0, {})
        assert f"! {warning}" in describe_warnings(plan)
        assert (await roll_back(bus, "", OperatorAction(what="rollback"))).warnings == [warning]
