"""`esb check` names a field of `source`, `part`, `parent` or `var` that nothing gives to a route."""

import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.dry_runs import run_command
from support.paths import ROOT
from support.small_configs import BEGIN, found, registry, written

from esb.testing.plugin_checks.examples import Example

FILE = 'from = { file = "in" }\n'
KAFKA = 'from = { kafka = "127.0.0.1:9", topic = "t", group = "g" }\n'
SPLIT = '{ read = "csv" }, { split = "rows", carry = { day = "1" } }'
SOURCES = registry().names("source")


def warnings(text: str, **more) -> list[str]:
    problems = found(BEGIN + text, **more)
    assert [str(item) for item in problems if item.severity == "error"] == []
    return [f"{item.message}; {item.hint}" for item in problems if item.code == "W470"]


def route(source: str, condition: str, steps: str = "", name: str = "r") -> str:
    keep = f"{{ keep = '{condition}', reason = \"no\" }}"
    return f'[route.{name}]\n{source}do = [{steps + ", " if steps else ""}{keep}]\nto = ["erp"]\n'


@pytest.mark.slow
@pytest.mark.parametrize("name", SOURCES)
def test_every_shipped_source_declares_the_fields_that_the_manual_lists(name: str, tmp_path: Path) -> None:
    config = Example(registry().get("source", name)).load(tmp_path, registry())
    source = next(spec for one in config.routes.values() for spec in one.sources if spec.component.name == name)
    page = (ROOT / "docs/reference/source-fields.md").read_text()
    row = re.search(rf"^\| [^|]*`{name}`[^|]*\| `([^`]+)`(.*)", page, re.MULTILINE)
    declared, listed = {field.partition(".")[0] for field in source.source_fields}, set(row[1].split())
    assert listed <= declared <= listed | set(re.findall(r"\w+", row[2]))


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        route(KAFKA, 'source.kye == "a"'),
        route(KAFKA, 'source["kye"] == "a"'),
        route(KAFKA, "has(source.kye)"),
        route(KAFKA, 'default(source.kye, "") == "a"'),
        route(KAFKA, 'source.?kye.orValue("") == "a"'),
        route(KAFKA, "true") + 'keys = { id = "{source.kye}" }\n',
        route(KAFKA.replace(" }", ', once = "{source.kye}" }'), "true"),
        f'[route.r]\n{KAFKA}cases = [{{ name = "a", when = "has(source.kye)", to = ["erp"] }}]\n',
        f'[target.out]\nfile = "out"\nname = "{{source.kye}}"\n[route.r]\n{KAFKA}to = ["out"]\n',
        '[map.a]\nl = { each = "body.l", map = "b" }\n[map.b]\nk = "item.k + string(source.kye)"\n'
        + route(KAFKA, "true", '{ read = "json" }, { map = "a" }, { write = "json" }'),
        '[map.a]\n"let n" = "1"\nk = "[n, source.kye]"\n'
        + route(KAFKA, "true", '{ read = "json" }, { map = "a" }, { write = "json" }'),
        f'[route.first]\n{KAFKA}to = ["route:r"]\n' + route("from = { route = true }\n", "has(source.kye)"),
    ],
)
def test_a_misspelt_field_of_source_is_named_wherever_it_is_read(text: str) -> None:
    assert warnings(text) == ['route "r": no source or step gives source.kye; did you mean "key"?']
    assert warnings(text.replace("kye", "key")) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "steps", "right", "wrong"),
    [
        (FILE, '{ read = "csv" }', "source.head", "source.haed"),
        (FILE, "{ cloudevent_read = true }", "source.event.type", "source.evnt.type"),
        ('from = { file = "in", unpack = true }\n', "", "source.member", "source.membr"),
        ('from = { http = "POST /o/{plant}" }\n', "", "source.path.plant", "source.path.plnat"),
        (FILE, SPLIT, "part.index", "part.number"),
        (FILE, SPLIT, "parent.day", "parent.dya"),
        (FILE, "", "var.limits.low", "var.limits.lwo"),
        (FILE, "", "var.limits.low", "var.limit.low"),
    ],
)
def test_steps_formats_and_options_give_names(source: str, steps: str, right: str, wrong: str) -> None:
    head = '[bus]\nhttp = "127.0.0.1:9"\n[var]\nlimits = { low = 1 }\n'
    assert warnings(head + route(source, f"{right} != null", steps)) == []
    assert len(warnings(head + route(source, f"{wrong} != null", steps))) == 1


@pytest.mark.parametrize("field", ["source.head", "source.member", "source.caller", "part.index", "parent.day"])
def test_a_field_of_another_kind_of_route_is_named(field: str) -> None:
    assert [field in line for line in warnings(route(FILE, f"{field} != null"))] == [True]


def test_a_route_for_responses_has_their_fields() -> None:
    text = f'[route.first]\n{FILE}to = [{{ target = "erp", response = "route:r" }}]\n'
    assert warnings(text + route("from = { route = true }\n", "source.status == 200")) == []
    assert len(warnings(text + route("from = { route = true }\n", "source.size == 200"))) == 1


def test_a_shared_target_may_ask_for_the_field_of_one_of_its_routes() -> None:
    routes = f'[route.a]\n{KAFKA}to = ["out"]\n[route.b]\n{FILE}to = ["out"]\n'
    target = '[target.out]\nfile = "out"\nname = "{%s}"\n'
    assert warnings(target % "default(source.key, message.id)" + routes) == []
    assert [line[:9] for line in warnings(target % "source.key" + routes)] == ['route "b"']


def test_a_route_may_ask_for_the_name_that_esb_send_gives() -> None:
    assert warnings(route(KAFKA, "!has(source.name)")) == []


def test_a_plugin_that_declares_nothing_may_give_any_field() -> None:
    components = dict(registry().components)
    components["source", "own"] = replace(components["source", "file"], name="own", source_fields=None)
    components["step", "own"] = replace(components["step", "log"], name="own")
    plugins = replace(registry(), components=components)
    assert warnings(route('from = { own = "in" }\n', "has(source.x)"), plugins=plugins) == []
    assert warnings(route(FILE, "has(source.x)", '{ own = "seen" }'), plugins=plugins) == []


@pytest.mark.slow
def test_a_misspelt_field_in_a_text_template_is_refused(tmp_path: Path) -> None:
    (tmp_path / "maps").mkdir()
    (tmp_path / "maps/note.txt").write_text("from {source.nmae}")
    file = written(tmp_path, BEGIN + route(FILE, "true", '{ template = "text", file = "maps/note.txt" }'))
    code, output = run_command("check", "-f", str(file))
    assert (code, 'W470 route "r": no source or step gives source.nmae' in output) == (2, True), output
