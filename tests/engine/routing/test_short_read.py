"""A route that builds only the segments that it uses makes the plans of one that builds the whole tree."""

import random
from contextlib import asynccontextmanager

import pytest
from esb_plugins.formats.hl7 import reader
from esb_plugins.formats.hl7.samples import ADMISSION
from support.example_steps import example_step

from esb import Headers, Invalid, Message
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.replan import open_replanner
from esb.engine.routing.plan_context import PlanListener
from esb.engine.routing.planner import Planner
from esb.engine.routing.row_use import noting_missed_rows
from esb.engine.routing.short_read import uses_only_its_paths
from esb.engine.store.records import NewBody
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog
from esb.testing.harness import write_config

HEAD = """esb = 2
[defaults]
owner = "a@example.org"
[target.out]
file = "out"
[target.ordered]
memory = "ordered"
order_by = "{body.PV1.2}"
[target.named]
http = "POST http://127.0.0.1:1/{hl7(body, 'OBR-1')}"
[target.edited]
memory = "edited"
do = [{ set = { "body.NTE[*].2" = '"L"' } }]
[target.json]
memory = "json"
do = [{ write = "json" }]
[map.patient]
MSH = "body.MSH"
PID = "body.PID"
[map.notes]
notes = { each = "body.NTE", map = "note" }
[map.note]
text = 'default(item.3, "")'
order = 'default(outer.OBR[0].1, "")'
[route.next]
from = { route = true }
to = ["out"]
"""
STEPS = [
    """{ set = { "body.MSH.5" = '"LAB"', "body.PID.5.1" = 'body.PID.5.1.upperAscii()' } }""",
    """{ set = { "body.PID.2" = 'body.PID.3' } }""",
    """{ set = { "body.PID-4" = '"Łódź"' } }""",
    """{ set = { "body.PID.1" = 'true' }, bad = "note" }""",
    """{ set = { "body.PID.at" = '3' } }""",
    """{ set = { "body.MSH.18" = '"8859/1"' } }""",
    """{ set = { "body.MSH.1" = '"!"' } }""",
    """{ set = { "body.ZNW.1" = '"new"' } }""",
    """{ set = { "body.PD1" = '{"1": "x", "after": "OBX"}' } }""",
    """{ set = { "body.OBX[*].11" = '"F"' }, if = 'has(body.ZAB)' }""",
    """{ set = { "header.x-n" = 'string(size(body.OBX))' } }""",
    """{ set = { "header.x-n" = 'body.OBY.1' }, bad = "note" }""",
    """{ set = { "local.time" = 'hl7IsoTime(body["MSH"].7)' } }""",
    '{ remove = ["body.ZAB"] }',
    '{ remove = ["body.NTE[0]", "body.PID.2"] }',
    '{ remove = ["body.obx"] }',
    """{ keep = 'hl7(body, "PV1-1") != "1"', reason = "first" }""",
    """{ cases = [{ when = 'body.PID.1 == "1"', do = [{ remove = ["body.PV1"] }] }, { otherwise = true, do = [] }] }""",
]
ENDS = [
    "", "", '{ write = "hl7" }', '{ write = "hl7" }', '{ write = "hl7", newline = "\\n" }',
    '{ write = "hl7", form = "xml" }', '{ write = "hl7", encoding = "latin-1" }',
    '{ map = "patient" }, { write = "hl7" }', '{ map = "patient" }, { write = "json" }',
    '{ map = "notes" }, { write = "xml", root = "Notes" }',
]  # fmt: skip
KEYS = ["", "", "", 'once = "{body.PID.1}"', 'keys = { visit = "{body.PV1.1}" }', 'bad = "reply 422"']
RECIPIENTS = [
    'to = ["out"]',
    'to = ["out", "ordered", "named"]',
    'to = ["route:next", "out"]',
    """cases = [{ when = 'body.OBR[0].1 == "1"', to = ["out"] }, { when = 'body.PIT.1 == ""', to = ["ordered"] }]""",
]
FIELDS = [
    "", "", "1", "1", "1", "Müller", "€", "A^B", "A^B^^", "A&B^C", "A~B^C~", "A\\F\\B", "one\\.br\\two",
]  # fmt: skip
RARE_FIELDS = ["\\H\\bold\\N\\", "\\XC3A4\\", "4\\5", "one\ntwo", "|" * 120 + "x"]
RARE_LINES = ["obx|1", "ZAB", "ZAB\nmore", "BTS|1", "MSH|^~\\&|||||||ADT^A01|2", "OBX|MSH|^~\\&"]


def random_message(chance: random.Random) -> bytes:
    name, encoding = chance.choice([("", "utf-8")] * 4 + [("8859/1", "cp1252"), ("UNICODE UTF-8", "latin-1")])
    lines = [f"MSH|^~\\&|A||||20260301||ORU^R01|1|P|2.5.1||||||{name}"]
    for segment in ["PID", "PV1", "OBR", "OBX", "NTE", "OBX", "OBX", "ZAB", "OBR", "OBX", "NTE"]:
        texts = [*chance.choices(FIELDS, k=4), chance.choice(RARE_FIELDS) if chance.random() < 0.05 else "x"]
        lines += ["|".join([segment, *texts])] if chance.random() < 0.85 else []
        lines += [chance.choice(RARE_LINES)] if chance.random() < 0.015 else []
    ends = chance.choice([["\r"], ["\r"], ["\n"], ["\r\n"], ["\r", "\r\r", "\r\n"]])
    text = chance.choice(["", "", "\n"]) + "".join(line + chance.choice(ends) for line in lines)
    text = text.rstrip() if chance.random() < 0.2 else text
    return (text.translate(str.maketrans("|^", "#*")) if chance.random() < 0.1 else text).encode(encoding, "replace")


def route(steps: str, rest: str = 'to = ["out"]', read: str = "", name: str = "r") -> str:
    return f'[route.{name}]\nfrom = {{ memory = "{name}" }}\ndo = [{{ read = "hl7"{read} }}, {steps}]\n{rest}\n'


def random_route(chance: random.Random, name: str) -> str:
    end = chance.choice(ENDS)
    steps = ", ".join([*chance.sample(STEPS, chance.randrange(3)), end])
    recipients = chance.choice(
        RECIPIENTS[:1] if "map" in end else RECIPIENTS if end else [*RECIPIENTS, 'to = ["edited"]']
    )
    return route(steps, f"{chance.choice(KEYS)}\n{recipients}", chance.choice(["", "", ", max_size = '330B'"]), name)


@asynccontextmanager
async def planners_of(folder, routes: str, files: dict[str, str] | None = None):
    file = write_config(folder, HEAD + routes, files or {})
    plugins = load_plugins(folder / "plugins" if files else None)
    async with open_replanner(load(file, plugins), plugins, VirtualClock(), Watchdog(60)) as replanner:
        yield replanner.planners


def plan_of(planner: Planner, body: bytes, headers: dict[str, str] | None = None, listener=None):
    message = Message(uid="m", route="r", accepted_at=0.0, body=body, raw=body, headers=Headers(headers or {}))
    try:
        return planner.plan(message, NewBody(data=body), listener=listener)
    except Invalid as refusal:
        return str(refusal), refusal.errors


@pytest.mark.slow
@pytest.mark.parametrize("snapshot_bytes", [reader._MAX_SNAPSHOT_BYTES, 0], ids=["small", "large"])
@pytest.mark.parametrize("count", [15, pytest.param(40, marks=pytest.mark.soak)])
async def test_any_route_plans_any_message_as_with_the_whole_tree(tmp_path, monkeypatch, snapshot_bytes, count):
    monkeypatch.setattr(reader, "_MAX_SNAPSHOT_BYTES", snapshot_bytes)
    chance, names, delivered = random.Random(snapshot_bytes), [f"r{at}" for at in range(count)], 0
    routes = "".join(random_route(chance, name) for name in names)
    async with planners_of(tmp_path, routes) as short:
        monkeypatch.setattr("esb.engine.routing.plan_registry.with_short_read", lambda route, *_: route)
        async with planners_of(tmp_path, routes) as whole:
            for name in names:
                assert short[name].route.short_read is not None and whole[name].route.short_read is None
                for body in [random_message(chance) for _ in range(8)]:
                    plan = plan_of(whole[name], body)
                    assert plan_of(short[name], body) == plan, (name, body)
                    delivered += type(plan) is not tuple and bool(plan.message.deliveries)
    assert delivered > 2 * len(names)


@pytest.fixture
def built(monkeypatch):
    """The names of the segments that are built."""
    names, read = [], reader.read_segment
    monkeypatch.setattr(reader, "read_segment", lambda written, marks: names.append(written[0]) or read(written, marks))
    return names


@pytest.mark.slow
@pytest.mark.parametrize("count", [200, 20_000])
async def test_a_result_is_changed_and_passed_on_without_its_observations_being_built(tmp_path, built, count):
    body = ADMISSION + b"OBX|1|NM|GLU^Glucose||5.4\r" * count
    async with planners_of(tmp_path, route("""{ set = { "body.PID.8" = '"M"' } }""")) as planners:
        [delivery] = plan_of(planners["r"], body).message.deliveries
    assert delivery.body.data == body.replace(b"|F\r", b"|M\r")
    assert built == ["MSH", "PID"]


async def test_a_listener_a_dry_run_and_a_test_message_get_the_whole_tree(tmp_path, built):
    async with planners_of(tmp_path, route("")) as planners:
        plan_of(planners["r"], ADMISSION, listener=PlanListener())
        plan_of(planners["r"], ADMISSION, {"esb-probe": "p"})
        with noting_missed_rows():
            plan_of(planners["r"], ADMISSION)
    assert built.count("PID") == 3


WHOLE = [
    *((f"""{{ set = {{ "local.x" = '{text}' }} }}""", 'to = ["out"]', "") for text in [
        "size(body)", "body", '"OBX" in body', "body[header.name]", "body.exists(name, true)", "body == null",
        "hl7(body, header.path)", "[body][0].PID", "body.messages", 'xpath("/a")',
    ]),
    ("""{ set = { "body" = '{}' } }""", 'to = ["out"]', ""),
    ('{ remove = ["body.Z*"] }', 'to = ["out"]', ""),
    ('{ remove = ["body.messages[*].OBX"] }', 'to = ["out"]', ""),
    ('{ write = "json" }', 'to = ["out"]', ""),
    ('{ map = "patient", if = "has(body.PID)" }, { write = "json" }', 'to = ["out"]', ""),
    ('{ map = "patient" }, { write = "csv", decimal = "," }', 'to = ["out"]', ""),
    ('{ write = "hl7" }, { read = "text" }', 'to = ["out"]', ""),
    ('{ split = "body.OBX" }', 'to = ["out"]', ""),
    ('{ tap = "out" }', 'to = ["out"]', ""),
    ('{ log = "{body}" }', 'to = ["out"]', ""),
    ("""{ delay = "1s", if = 'size(body) > 3' }""", 'to = ["out"]', ""),
    ("", 'to = ["json"]', ""),
    ("", 'to = ["out"]\nonce = "{size(body)}"', ""),
    ("", 'to = ["out"]\nkeys = { n = "{size(body)}" }', ""),
    ("", 'to = [{ from = "{string(size(body))}", allow = ["out"] }]', ""),
    ("", """cases = [{ when = 'size(body) > 3', to = ["out"] }]""", ""),
    *(("", 'to = ["out"]', f", {option}") for option in ("groups = true", "many = true", "exact = true", 'form = "xml"')),
]  # fmt: skip


async def test_any_other_use_of_the_body_means_the_whole_tree(tmp_path):
    async with planners_of(tmp_path, "".join(route(*parts, f"r{at}") for at, parts in enumerate(WHOLE))) as planners:
        assert [parts for at, parts in enumerate(WHOLE) if planners[f"r{at}"].route.short_read] == []


async def test_hidden_fields_mean_the_whole_tree(tmp_path):
    async with planners_of(tmp_path, route("") + '[bus]\nhide = ["OBX"]\n') as planners:
        assert planners["r"].route.short_read is None


async def test_a_function_of_a_plugin_that_gets_the_scope_means_the_whole_tree(tmp_path):
    code = """from esb import hook
def observations(scope):
    return len(scope["body"]["OBX"])
observations.wants_scope = True
@hook
def esb_functions():
    return {"observations": observations}
"""
    routes = route("""{ set = { "local.n" = 'observations()' } }""") + '[bus]\nplugins = "plugins"\n'
    async with planners_of(tmp_path, routes, {"plugins/counts.py": code}) as planners:
        assert planners["r"].route.short_read is None


ALLOWED = {
    "set": """{ set = { "local.x" = '1' } }""",
    "remove": '{ remove = ["body.ZAB"] }',
    "keep": '{ keep = "true", reason = "never" }',
    "map": '{ map = "patient" }, { write = "hl7" }',
    "cases": "{ cases = [{ otherwise = true, do = [] }] }",
    "write": '{ write = "hl7" }',
    "log": '{ log = "{body.MSH.10}" }',
    "delay": '{ delay = "1s" }',
    "expire": '{ expire = "1h" }',
    "sample": '{ sample = "50%" }',
    "reply": '{ reply = "{body.MSH.10}" }',
    "hl7_ack": '{ hl7_ack = "AA" }',
    "read_key": '{ read_key = "json" }',
    "write_key": '{ write_key = "json", value = "body.MSH.10" }',
}
"""A step belongs here only if it never looks at the tree by itself. All other steps mean the whole tree."""


async def test_each_allowed_step_lets_the_read_leave_segments_out(tmp_path):
    async with planners_of(tmp_path, "".join(route(text, name=name) for name, text in ALLOWED.items())) as planners:
        assert [name for name in ALLOWED if planners[name].route.short_read is None] == []


def test_no_other_step_is_allowed():
    plugins = load_plugins()
    is_allowed = {name: uses_only_its_paths(example_step(plugins.get("step", name))) for name in plugins.names("step")}
    assert is_allowed == {name: name in ALLOWED for name in plugins.names("step")}
