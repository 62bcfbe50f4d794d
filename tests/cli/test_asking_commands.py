"""A command that only asks the running bus does not load the configuration, and still learns of its errors."""

import json
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import msgspec
import pytest
from aiohttp.test_utils import make_mocked_request
from click.testing import CliRunner
from support.certificates import Authority
from support.command_bus import CommandBus
from support.ports import free_port

from esb.admin.changes import disk_check
from esb.admin.changes.plan_main import PlanJob, make_plan
from esb.cli import GROUPS, bus_config, config_files, esb
from esb.cli.config_files import load_config
from esb.config.head import HeadSettings, equals_snapshot, read_config_head
from esb.config.locations import save_last_good
from esb.config.specs.bus import BusSettings

CONFIG = """esb = 2
include = ["parts/*.toml"]
[bus]
name = "shop"
time_zone = "Asia/Tokyo"
plugins = "plugins"
[defaults]
owner = "tests@example.org"
[lookup.articles]
csv = "articles.csv"
key = "sku"
[route.orders]
from = { memory = "in" }
to = ["out"]
"""
FILES = {
    "parts/targets.toml": '[secrets]\nadmin = "file:key"\n[target.out]\nmemory = "out"\n',
    "parts/key": "k" * 32,
    "lookups/articles.csv": "sku,name\nA-1,Chair\n",
    "plugins/marks.py": "import pathlib\nwith pathlib.Path(__file__).with_name('loads').open('a') as f: f.write('x')\n",
    "routes.prod.toml": '[bus]\ndata = "elsewhere"\ntime_zone = "Asia/Kolkata"\n',
}
NOTICE = "the configuration on disk is invalid: the last valid one is used for this request"

LOADING = {"run", "plan", "restore", "tables export", "waiting replay"}
"""The commands with a bus that work with the configuration itself."""
ENDLESS = {"tail"}
WORDS = {
    "status": ["", "--running", "--json", "--html"],
    "messages": ["", "--since 2026-03-01"],
    "top": ["--once"],
    "pause": ["target out --reason test --until '2099-01-01 08:00'"],
    "resume": ["bus", "target out"],
    "send": ["orders routes.toml"],
    "probe": ["out"],
    "apply": ["12345678"],
    "backup": ["copy"],
    "evidence": ["4711 proof"],
    "messages replay": ["4711"],
    "subject hold": ["4711 --name case --reason test"],
    "tables edit": ["articles.csv --add sku=A-2 name=Table"],
    "tables download": ["articles.csv articles.csv"],
}
"""Arguments that the test cannot derive from the parameters of a command."""
HEAVY = (
    "esb.config.model",
    "esb.config.specs",
    "esb.plugin.registry",
    "esb.engine.bus",
    "esb_plugins",
    "aiohttp",
)
RUN_ALL = f"""
import json, shlex, sys
from click.testing import CliRunner
from esb.cli import esb, import_lazily
import_lazily()
from esb.cli import connection
parse, responses, results = connection._parse_response, [], {{}}
connection._parse_response = lambda *response: parse(*responses.append(response) or response)
for line in sys.argv[1:]:
    responses.clear()
    result = CliRunner().invoke(esb, shlex.split(line), catch_exceptions=False, env={{"ESB_KEY": "k"}})
    results[line] = {{"output": result.output, "requests": len(responses)}}
    assert not (loaded := set({HEAVY}) & set(sys.modules)), (line, loaded)
print(json.dumps(results))
"""


@pytest.fixture
def shop(tmp_path_factory: pytest.TempPathFactory) -> CommandBus:
    folder = tmp_path_factory.mktemp("shop")
    for name, text in FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return CommandBus(folder, CONFIG)


def forbid_loading(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(config_files, "load_config", lambda file: pytest.fail("the command has loaded the configuration"))


def edit(file: Path, old: str, new: str) -> None:
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def list_lines(name: str, command: click.Command) -> Iterator[str]:
    """A line for the command and for each of its verbs, with any value for the required parameters."""
    is_group = isinstance(command, click.Group)
    if name not in LOADING | ENDLESS and (not is_group or command.invoke_without_command):
        words = [
            word
            for item in command.params
            if item.required or item.name == "names"
            for word in [*item.opts[:1] * isinstance(item, click.Option), any_value(item)]
        ]
        yield from (f"{name} {given}".strip() for given in WORDS.get(name, [shlex.join(words)]))
    for verb, inner in command.commands.items() if is_group else ():
        yield from list_lines(f"{name} {verb}", inner)


def any_value(parameter: click.Parameter) -> str:
    if isinstance(parameter.type, click.Choice):
        return str(parameter.type.choices[0])
    return "routes.toml" if isinstance(parameter.type, click.File | click.Path) else "1"


@pytest.mark.slow
def test_no_command_that_only_asks_the_bus_loads_the_model_a_plugin_or_a_lookup(shop: CommandBus) -> None:
    names = [name for title, group in GROUPS.items() if title != "Without a bus" for name in group]
    context = click.Context(esb)
    lines = [line for name in names for line in list_lines(name, esb.get_command(context, name))]
    lines = sorted([*lines, "explain 4711"], key=lambda line: line == "drain")
    with shop.running():
        command = [sys.executable, "-c", RUN_ALL, *lines]
        ended = subprocess.run(command, cwd=shop.folder, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    results = json.loads(ended.stdout)
    assert len(results) > 90
    assert {line: found["output"] for line, found in results.items() if found["requests"] < 2} == {}
    assert [line for line, found in results.items() if re.search("C400 unknown|C500", found["output"])] == []


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["1", "2"])
def test_the_bus_loads_changed_files_once_and_gives_their_errors(
    shop: CommandBus, monkeypatch: pytest.MonkeyPatch, workers: str
) -> None:
    monkeypatch.chdir(shop.folder)
    loads = shop.folder / "plugins" / "loads"
    with shop.running("--workers", workers):
        edit(shop.folder / "routes.toml", 'to = ["out"]', 'to = ["nowhere"]')
        edit(shop.folder / "routes.toml", "Asia/Tokyo", "Asia/Kolkata")
        with pytest.raises(click.ClickException) as loaded:
            load_config(Path("routes.toml"))
        forbid_loading(monkeypatch)
        loads.write_text("")
        for words in (["status"], ["status", "--running"], ["account"]):
            result = CliRunner().invoke(esb, words)
            assert result.exit_code == 0, result.output
            assert result.stderr.startswith(f"{loaded.value.message}\n{NOTICE}\n")
        assert "+09:00" in shop.call("status").stdout
        assert loads.read_text() == "x"
        edit(shop.folder / "routes.toml", 'to = ["nowhere"]', 'to = ["out"]')
        result = shop.call("status")
        assert NOTICE not in result.stderr
        assert "+05:30" in result.stdout
        assert "routes.toml changed just now and is not applied" in result.stdout
        edit(shop.folder / "lookups" / "articles.csv", "sku,", "number,")
        assert NOTICE in shop.call("waiting").stderr


@pytest.mark.slow
def test_an_environment_with_another_data_folder_and_a_key_on_the_socket_needs_no_loading(
    shop: CommandBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    edit(shop.folder / "routes.toml", "[bus]\n", '[bus]\nadmin_key = "secret:admin"\nencrypt = "secret:admin"\n')
    monkeypatch.setenv("ESB_ENV", "prod")
    with shop.running():
        forbid_loading(monkeypatch)
        result = shop.call("status")
        assert (result.exit_code, "+05:30" in result.stdout, NOTICE in result.stderr) == (0, True, False)
        edit(shop.folder / "routes.toml", "[defaults]", "[defaults")
        assert "E101" in shop.call("status").stderr


@pytest.mark.slow
def test_a_bus_at_an_address_with_tls_is_asked_without_loading(
    shop: CommandBus, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = Authority(tmp_path / "authority").issue("server")
    admin = f'admin = "127.0.0.1:{free_port()}"\nadmin_key = "secret:admin"\n'
    edit(
        shop.folder / "routes.toml",
        "[bus]\n",
        f'[bus]\n{admin}admin_tls = {{ cert = "{own.cert}", key = "{own.key}" }}\n',
    )
    with shop.running():
        (shop.folder / "var" / "admin.sock").unlink()
        (shop.folder / "routes.test.toml").write_text('[bus]\nadmn = "127.0.0.1:1"\n')
        assert "admn" in shop.call("status", "--env", "test").stderr
        with monkeypatch.context() as patch:
            forbid_loading(patch)
            assert shop.json("status")["running"]
    assert not shop.json("status")["running"]


@pytest.mark.slow
def test_a_bus_of_an_earlier_release_and_a_killed_one_are_handled_as_before(
    shop: CommandBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bus_config, "DISK_PATH", "/unknown/to/this/bus")
    with shop.running():
        with monkeypatch.context() as patch:
            forbid_loading(patch)
            assert shop.json("status")["running"]
        edit(shop.folder / "routes.toml", 'to = ["out"]', 'to = ["nowhere"]')
        assert NOTICE in shop.call("status").stderr
    with socket.socket(socket.AF_UNIX) as stale:
        (shop.folder / "var" / "admin.sock").unlink(missing_ok=True)
        stale.bind(str(shop.folder / "var" / "admin.sock"))
    result = shop.call("status")
    assert (result.exit_code, "shop: stopped" in result.stdout, result.stderr.count(NOTICE)) == (0, True, 1)
    assert shop.call("status", "--running").exit_code == 3


@pytest.mark.parametrize("environment", ["", "prod"])
def test_the_head_has_the_values_of_the_loaded_configuration(
    shop: CommandBus, monkeypatch: pytest.MonkeyPatch, environment: str
) -> None:
    file = shop.folder / "routes.toml"
    file.write_text(CONFIG.replace("[bus]", '[bus]\nadmin_key = "secret:admin"'))
    monkeypatch.setenv("ESB_ENV", environment)
    head, config = read_config_head(file), load_config(file)[0]
    assert (head.data_folder, head.secrets) == (config.data_folder, config.secrets)
    for read, loaded in ((head.bus, config.bus), (HeadSettings(), BusSettings())):
        assert msgspec.structs.asdict(read).items() <= msgspec.structs.asdict(loaded).items()


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("routes.toml", CONFIG + "#"), ("parts/targets.toml", None), ("parts/new.toml", ""), ("maps/new.xsl", ""),
        ("lookups/articles.csv", "sku,name\n"), ("lookups/articles.csv", None), ("plugins/marks.py", ""),
        ("plugins/marks.py", None), ("parts/lookups/new.csv", ""),
    ],
)  # fmt: skip
def test_any_changed_file_differs_from_the_snapshot(shop: CommandBus, name: str, text: Any) -> None:
    file, snapshot, changed = shop.folder / "routes.toml", shop.folder / "var" / "last-good", shop.folder / name
    save_last_good(load_config(file)[0])
    assert equals_snapshot(file, "", snapshot)
    assert not equals_snapshot(file, "prod", snapshot)
    changed.parent.mkdir(exist_ok=True)
    changed.unlink() if text is None else changed.write_text(text)
    assert not equals_snapshot(file, "", snapshot)


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        ('admin = "127.0.0.1:http"', "E117"),
        ('admin = "127.0.0.1:1"\nadmin_tsl = { cert = "c", key = "k" }', "admin_tsl"),
    ],
)
def test_the_key_is_not_sent_to_a_mistyped_address_or_without_a_mistyped_tls(
    shop: CommandBus, monkeypatch: pytest.MonkeyPatch, lines: str, reason: str
) -> None:
    edit(shop.folder / "routes.toml", "[bus]\n", f'[bus]\nadmin_key = "secret:admin"\n{lines}\n')
    monkeypatch.setattr(socket, "create_connection", lambda *_: pytest.fail("the command has connected"))
    result = shop.call("status")
    assert (result.exit_code, reason in result.stderr) == (2, True), result.output


async def test_an_error_about_a_file_outside_of_the_configuration_ends_with_its_cause(
    shop: CommandBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_here(job: PlanJob) -> tuple[bytes, int]:
        return msgspec.json.encode(make_plan(job)), 0

    async def read_errors() -> list[str]:
        while "errors" not in (response := json.loads((await check.serve(request)).text)):
            pass
        return list(response["errors"])

    file = shop.folder / "routes.toml"
    save_last_good(load_config(file)[0])
    file.write_text(
        CONFIG + '[[test]]\nname = "t"\nroute = "orders"\ngiven.file = "order.json"\nexpect.state = "done"\n'
    )
    monkeypatch.setenv("ESB_ENV", "")
    monkeypatch.setattr(disk_check, "run_plan_job", run_here)
    check, request = disk_check.DiskCheck(file, shop.folder / "var"), make_mocked_request("GET", f"/?file={file}")
    assert "order.json" in "".join(await read_errors())
    (shop.folder / "order.json").write_text("{}")
    assert await read_errors(), "each health check would start a process"
    monkeypatch.setattr(disk_check, "ERRORS_LIFETIME_S", 0.0)
    assert await read_errors() == []
