"""Plugins of the configuration's folder: several files, names that esb ships too, and code that does not end."""

import asyncio
import json
import os
import socket
import textwrap

import pytest
from click.testing import CliRunner
from support.command_bus import CommandBus
from support.ports import free_port
from support.servers.socat import is_listening
from support.waiting import block_until

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.admin.monitoring.metrics import Metrics
from esb.cli import esb
from esb.cli.config_files import load_config
from esb.config.loader import load_with_problems
from esb.config.locations import hash_files
from esb.config.sections.files.shared_library import SharedLibrary
from esb.config.tools.diff import compare_configs
from esb.config.with_plugins import load_config_plugins
from esb.plugin.registry import is_unchanged, load_plugins
from esb.testing.harness import open_config_harness

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\n[bus]\nplugins = "adapters"\ndrain = "1s"\n[defaults]\nowner = "a"\nsafe_to_repeat = true\n[target.out]\nmemory = "out"\n'
PLUGIN = """
import asyncio
from contextlib import nullcontext, suppress
from msgspec import Struct
from esb import Component, Receipt, hook

class Options(Struct, frozen=True, forbid_unknown_fields=True):
    address: str
    {option}: str = ""

class Device:
    def __init__(self, context):
        self.context = context

    async def deliver(self, delivery):
{deliver}

    run = deliver

@hook
def esb_{kind}s():
    return [Component(kind="{kind}", name="{name}", about="", options=Options, main="address", example="",
                      open=lambda options, context: nullcontext(Device(context)))]
"""
FOR_EVER = "while True:\n    with suppress(asyncio.CancelledError):\n        await asyncio.sleep(3600)"


def plugin(name, kind="target", option="mode", deliver="pass"):
    return PLUGIN.format(name=name, kind=kind, option=option, deliver=textwrap.indent(deliver, " " * 8))


def route(source='memory = "in"', to="out", name="r"):
    return f'[route.{name}]\nfrom = {{ {source} }}\nto = ["{to}"]\n'


@pytest.fixture(autouse=True)
def private_files():
    before = os.umask(0o022)
    yield
    os.umask(before)


def project(folder, text, files=()):
    for name, code in dict(files).items():
        (folder / "adapters" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "adapters" / name).write_text(code)
    return CommandBus(folder, HEAD + text)


def errors(folder):
    _, problems = load_with_problems(folder / "routes.toml", load_plugins(folder / "adapters"), {})
    return [f"{item.code} {item.message}" for item in problems if item.severity == "error"]


def test_a_plugin_keeps_a_name_that_esb_ships_too_and_the_list_says_so(tmp_path):
    bus = project(tmp_path, '[target.t]\ntcp = "x"\nmode = "old"\n' + route(to="t"), {"mine.py": plugin("tcp")})
    assert errors(tmp_path) == []
    assert "mine replaces what esb ships: target tcp" in bus.call("plugin", "list").output
    users = [item["name"] for item in bus.json("plugin", "list")["plugins"] if "target tcp" in item["components"]]
    assert users == ["mine"]
    assert load_plugins(tmp_path / "adapters").get("source", "tcp").open.__module__.startswith("esb_plugins")


def test_a_reserved_name_is_still_refused(tmp_path):
    project(tmp_path, route(), {"mine.py": plugin("file")})
    assert "E131" in errors(tmp_path)[0]


@pytest.mark.parametrize(
    "files", [{"a.py": "import no_such_package\n" + plugin("tcp")}, {"a.py": plugin("tcp"), "b.py": plugin("tcp")}]
)
def test_the_shipped_component_does_not_stand_in_for_a_plugin_that_is_left_out(tmp_path, files):
    project(tmp_path, '[target.t]\ntcp = "host:1"\n' + route(to="t"), files)
    assert any('no target named "tcp"' in error for error in errors(tmp_path))


def test_an_option_with_the_name_of_a_shipped_component_stays_an_option(tmp_path):
    """Each of the two names is an option of the other component."""
    project(
        tmp_path, '[target.t]\nframe = "lf"\ntcp = "host:1"\n' + route(to="t"), {"a.py": plugin("frame", option="tcp")}
    )
    assert load_config(tmp_path / "routes.toml")[0].targets["t"].component.name == "frame"


def test_a_new_plugin_may_have_the_name_of_a_shipped_component(tmp_path):
    made = CliRunner().invoke(esb, ["plugin", "new", "serial", "--folder", str(tmp_path)])
    assert made.exit_code == 0, made.output
    mine = next(item for item in load_plugins(tmp_path).plugins if item.name == "serial")
    assert (mine.refused, mine.replaces) == ("", ("target serial",))


PACKAGE = {
    "fax/__init__.py": "from .target import esb_targets\n\ndef word():\n    from .parts.words import WORD\n    return WORD\n",
    "fax/target.py": plugin("fax"),
    "fax/parts/words.py": 'WORD = "old"',
    "fax/test_fax.py": "",
}


def test_a_change_in_any_file_of_a_folder_is_a_new_version_and_the_old_one_keeps_its_code(tmp_path):
    project(tmp_path, '[target.t]\nfax = "x"\n' + route(to="t"), PACKAGE)
    file, folder = tmp_path / "routes.toml", tmp_path / "adapters"
    (old_config, old), on_disk = load_config(file), hash_files(file)
    (folder / "fax/test_fax.py").write_text("changed = True")
    assert is_unchanged(old, folder)
    (folder / "fax/parts/words.py").write_text('WORD = "new"')
    assert not is_unchanged(old, folder)
    assert hash_files(file) != on_disk
    new_config, new = load_config(file)
    assert new_config.hash != old_config.hash
    assert (old.function("fax:word")(), new.function("fax:word")()) == ("old", "new")


@pytest.mark.parametrize("part", ["fax", "fax/parts", "fax/parts/words.py"])
def test_no_part_of_a_folder_may_be_written_by_others(tmp_path, part):
    project(tmp_path, route(), PACKAGE)
    (tmp_path / "adapters" / part).chmod(0o777)
    assert errors(tmp_path) == [f"E133 {tmp_path / 'adapters' / part} may be written by others"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")
@pytest.mark.parametrize(("config_owner", "is_loaded"), [(1000, True), (1001, False), (0, False)])
def test_a_plugin_may_belong_to_the_owner_of_the_configuration(tmp_path, config_owner, is_loaded):
    project(tmp_path, route(), PACKAGE)
    for path in tmp_path.rglob("*"):
        os.chown(path, 1000, 1000)
    os.chown(tmp_path / "routes.toml", config_owner, 1000)
    assert ("fax" in load_config_plugins(tmp_path / "routes.toml").modules) == is_loaded


def test_a_shared_library_offers_all_files_of_a_folder(tmp_path):
    project(tmp_path, route(), PACKAGE)
    (tmp_path / "shared").mkdir()
    (tmp_path / "adapters").rename(tmp_path / "shared" / "plugins")
    library = SharedLibrary(tmp_path / "routes.toml", [tmp_path / "shared"], tmp_path / "adapters")
    library.copy_files(library.list_files(()))
    assert load_plugins(tmp_path / "adapters").function("fax:word")() == "old"


def test_an_unchanged_plugin_is_no_change_when_it_is_loaded_again(tmp_path):
    text = '[target.t]\nfax = "x"\n' + route('scale = "y"', to="t")
    project(tmp_path, text, {**PACKAGE, "scale.py": plugin("scale", "source")})
    before, _ = load_config(tmp_path / "routes.toml")
    project(tmp_path, text + route(name="second"), {"other.py": plugin("other")})
    changes = compare_configs(before, load_config(tmp_path / "routes.toml")[0])
    assert [(item.name, item.text) for item in changes] == [("second", "is new")]


def test_convert_and_eval_find_the_plugins_of_the_configuration_here(tmp_path, monkeypatch):
    code = """
import json
from contextlib import nullcontext
from types import SimpleNamespace
from msgspec import Struct
from esb import Component, Decoded, hook

class Options(Struct, frozen=True):
    format: str

CODEC = SimpleNamespace(media_type="text/x-mine", decode=lambda body: Decoded(tree=json.loads(body)))

@hook
def esb_codecs():
    return [Component(kind="codec", name="mine", about="", options=Options, main="format", example="",
                      open=lambda options, context: nullcontext(CODEC))]
"""
    project(tmp_path, route(), {"mine.py": code})
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(esb, ["convert", "--from", "mine", "--to", "json", "-"], input='{"a": 1}')
    assert done.exit_code == 0, done.output
    assert json.loads(done.stdout) == {"a": 1}
    assert (
        CliRunner().invoke(esb, ["eval", "body.a", "--format", "mine", "--input", "-"], input='{"a": 1}').stdout
        == "1\n"
    )


def test_an_empty_default_of_the_option_listener_names_none(tmp_path):
    files = {"a.py": plugin("scale", "source", option="listener")}
    project(tmp_path, route('scale = "x"'), files)
    assert errors(tmp_path) == []
    project(tmp_path, route('scale = "x", listener = "no"'))
    assert errors(tmp_path) == ['E214 route "r": no listener named "no"']


@pytest.mark.parametrize(
    ("first", "second", "error"),
    [
        ('tcp = "0.0.0.0:4001"', 'tcp = "127.0.0.1:4001"', "127.0.0.1:4001 is also the port of route a"),
        ('http = "POST /a", listener = "x"', 'tcp = "127.0.0.1:9000"', 'is also the port of listener "x"'),
        ('http = "POST /a", listener = "x"', 'tcp = "listener:x"', 'is also the port of listener "x"'),
        ('tcp = "listener:x"', 'tcp = "localhost:9000"', "is also the port of route a"),
        ('memory = "a"', 'tcp = "listener:y"', 'E214 route "b": no listener named "y"'),
        ('tcp = "127.0.0.1:4001"', 'tcp = "127.0.0.2:4001"', ""),
        ('tcp = ":4001"', 'tcp = "127.0.0.1:4001", dial = true', ""),
        ('http = "POST /a"', 'tcp = "listener:x"', ""),
    ],
)
def test_a_port_that_would_be_opened_twice_is_found_before_the_start(tmp_path, first, second, error):
    project(tmp_path, '[listener.x]\nbind = ":9000"\n' + route(first, name="a") + route(second, name="b"))
    assert [error in found for found in errors(tmp_path)] == ([True] if error else [])


async def test_the_note_of_a_plugin_shows_neither_a_secret_nor_a_hidden_value(tmp_path, monkeypatch):
    monkeypatch.setenv("FAX_PIN", "correct-horse")
    deliver = 'return Receipt(note="sent for Samsa with " + self.context.secret("secret:pin"))'
    text = '[secrets]\npin = "env:FAX_PIN"\n[target.t]\nfax = "x"\n' + route(to="t")
    project(
        tmp_path, text + 'do = [{ read = "json" }, { check = "order@1" }]', {"a.py": plugin("fax", deliver=deliver)}
    )
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text('[field]\ncustomer = { class = "pii" }')
    async with open_config_harness(*load_config(tmp_path / "routes.toml"), tmp_path, real=["t"]) as bus:
        uid = (await bus.send("r", '{"customer": "Samsa"}')).id
        await bus.settled()
        control = create_control_bus(bus.bus)
        shown, unmasked = [await show_message(control, {"id": uid, **more}) for more in ({}, {"unmask": "a test"})]
    assert "sent for" in shown["deliveries"][0]["note"]
    assert "Samsa" not in str(shown)
    assert unmasked["deliveries"][0]["note"] == "sent for Samsa with ***"


def test_status_counts_connections_and_the_process_ends_in_spite_of_plugins_that_never_do(tmp_path):
    port = free_port()
    stuck = "(self.context.folder / self.context.name).touch()\n" + FOR_EVER
    files = {"fax.py": plugin("fax", deliver=stuck), "scale.py": plugin("scale", "source", deliver=stuck)}
    text = (
        '[target.t]\nfax = "x"\n'
        + route(f'tcp = "127.0.0.1:{port}", frame = "lf", may_lose = true', "t")
        + route('scale = "x"', name="s")
    )
    bus = project(tmp_path, text, files)
    with bus.running() as running_bus:
        block_until(lambda: asyncio.run(is_listening(port)))
        with socket.create_connection(("127.0.0.1", port)) as sender:
            sender.sendall(b"one\n")
            block_until(lambda: (tmp_path / "target.t").exists() and (tmp_path / "route.s").exists())
            assert "open connections: route.r 1" in bus.call("status").output
            assert b'esb_open_connections{component="route.r"} 1.0' in Metrics().render(bus.json("status"))
    assert "plugin.target.t is degraded" in running_bus.tail()
    assert "plugin.route.s is degraded" in running_bus.tail()
    assert bus.json("status")["targets"][1]["waiting"] == 1
