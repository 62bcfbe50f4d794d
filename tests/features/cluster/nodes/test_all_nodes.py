"""`--all-nodes` changes every node or none, and says what became of each."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from click.testing import CliRunner, Result
from support.bus_process import ESB, BusProcess
from support.releases import unpack_release
from support.servers.rabbit import Rabbit
from support.small_configs import registry
from support.waiting import until

from esb.admin.api.members import call_worker
from esb.cli import esb
from esb.cli.client import call_path
from esb.config.loader import load

CONFIG = """
esb = 2
[bus]
homes = false
name = "{name}"
drain = "1s"
{settings}
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
[route.orders]
from = {{ timer = "new year", cron = "0 0 1 1 *" }}
to = ["out"]
"""
SIGNED = """
admin_key = "secret:admin"
approve = 1
approvers = "approvers"
[auth.approvers]
api-key = "file:../approvers"
[secrets]
admin = "env:ADMIN"
"""
NEW = '[target.copy]\nfile = "copy"\n'


class Group:
    """Nodes as processes. Commands are typed at node a."""

    def __init__(self, folder: Path, url: str, stack: AsyncExitStack) -> None:
        self.folder, self.url, self.stack = folder, url, stack
        self.name, self.settings = f"g{uuid4().hex[:8]}", ""
        self.own_settings: dict[str, str] = {}
        self.nodes: dict[str, BusProcess] = {}

    def write(self, more: str, *names: str) -> None:
        for name in names or self.nodes:
            (self.folder / name).mkdir(exist_ok=True)
            text = CONFIG.format(name=self.name, settings=self.own_settings.get(name, "") + self.settings)
            (self.folder / name / "routes.toml").write_text(text + more)

    def start(self, name: str, *words: str, **env: str) -> None:
        self.write("", name)
        if "PYTHONPATH" in env:  # that release has no homes
            file = self.folder / name / "routes.toml"
            file.write_text(file.read_text().replace("homes = false\n", ""))
        program = [sys.executable, "-c", "import esb.cli; esb.cli.main()"] if "PYTHONPATH" in env else ESB
        command = [*program, "run", "--broker", self.url, *words]
        self.nodes[name] = BusProcess(self.folder / name, command, {"ESB_NODE": name, **env})
        self.nodes[name].start()
        self.stack.callback(self.nodes[name].stop)

    async def wait_for(self, members: int) -> None:
        async def all_respond() -> bool:
            nodes, account = await self.type("nodes"), await self.type("account")
            return nodes.stdout.count("\n") == members and account.exit_code == 0 and "! " not in account.stderr

        await until(lambda: all((node.folder / "var/admin.sock").exists() for node in self.nodes.values()), seconds=90)
        await until(all_respond, pause=0.3, seconds=90)

    async def type(self, *words: str, at: str = "a") -> Result:
        line = [*words, "-f", str(self.folder / at / "routes.toml")]
        return await asyncio.to_thread(CliRunner().invoke, esb, line, prog_name="esb", catch_exceptions=False)

    async def expect(self, line: str, code: int, *states: str, at: str = "a") -> Any:
        result = await self.type(*line.split(), "--all-nodes", "--json", at=at)
        assert result.exit_code == code, result.output
        response = json.loads(result.stdout)
        assert tuple(node["state"] for node in response["nodes"]) == states, result.output
        return response

    async def history(self, name: str) -> list[Any]:
        return list(json.loads((await self.type("history", "--json", at=name)).stdout)["changes"])

    async def last_changes(self) -> list[str]:
        return [(await self.history(name))[0]["what"] for name in self.nodes]


@pytest.fixture
async def group(broker: Rabbit, tmp_path: Path) -> AsyncIterator[Group]:
    async with AsyncExitStack() as stack:
        yield Group(tmp_path, broker.url, stack)


def interfere(patch: pytest.MonkeyPatch, fault: Callable[[], None], *, before_dry_run: bool) -> None:
    """Causes a fault once, between two steps of a command."""
    faults = [fault]

    def call(config: Any, method: str, path: str, fields: Any = None, **options: Any) -> Any:
        if faults and method == "POST" and fields.get("dry", False) == before_dry_run:
            faults.pop()()
        return call_path(config, method, path, fields, **options)

    patch.setattr("esb.cli.changes.all_nodes.call_path", call)


async def test_no_node_changes_unless_all_can_and_a_half_change_can_be_completed(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    group.start("a")
    group.start("b")
    await group.wait_for(2)
    await group.expect("apply", 0, "unchanged", "unchanged")
    group.write(NEW, "a")
    assert "different files" in (await group.expect("apply --yes", 1, "ready", "unchanged"))["problem"]
    group.write(NEW)
    interfere(monkeypatch, lambda: group.write("[broken", "b"), before_dry_run=True)
    assert "routes.toml" in (await group.expect("apply --yes", 1, "ready", "refused"))["nodes"][1]["reason"]
    assert await group.last_changes() == ["start", "start"]

    group.write(NEW)
    interfere(monkeypatch, lambda: group.write("", "b"), before_dry_run=False)
    half = await group.expect("apply --yes", 1, "applied", "refused")
    await group.expect("rollback", 1, "ready", "refused")
    assert await group.last_changes() == ["apply", "start"]
    group.write(NEW)
    assert "S570" in (await group.expect("apply 0123456789", 1, "unchanged", "ready"))["problem"]
    await group.expect(f"apply {half['nodes'][0]['hash']}", 0, "unchanged", "applied")

    interfere(monkeypatch, group.nodes["b"].stop, before_dry_run=False)
    result = await group.type("rollback", "--all-nodes")
    assert result.exit_code == 1
    assert [row.split("\t")[:2] for row in result.stdout.splitlines()] == [["a", "applied"], ["b", "unknown"]]
    second, first = (change["table"][:12] for change in (await group.history("a"))[1:])
    assert f"next: esb rollback {first} --all-nodes" in result.stderr

    assert "--without" in (await group.expect(f"rollback {second}", 1, "ready", "absent"))["problem"]
    assert (await group.type("rollback", "--all-nodes", "--without", "c")).exit_code == 2
    assert (await group.type("rollback", "--without", "b")).exit_code == 2
    await group.expect("apply --yes --without b", 0, "applied", "left out")


async def test_a_signed_change_reaches_every_worker_and_every_history(
    group: Group, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ADMIN", "k" * 32)
    group.settings = SIGNED
    group.write("", "a")
    (group.folder / "approvers").touch(0o600)
    monkeypatch.setenv("ESB_KEY", (await group.type("key", "new", "approvers", "ann")).stdout.strip())
    group.start("a", ADMIN="k" * 32)
    group.start("b", "--workers", "2", ADMIN="k" * 32)
    await group.wait_for(3)
    group.write(NEW)
    unsigned = await group.type("apply", "--yes", "--all-nodes")
    assert (unsigned.exit_code, unsigned.stdout.count("0 of 1 signatures")) == (1, 2), unsigned.output
    plan = unsigned.stdout.rpartition("esb approve ")[2].split()[0]
    await group.expect(f"apply {plan} --break-glass hurry", 1, "refused", "refused")
    assert (await group.type("approve", plan, "--all-nodes")).exit_code == 2
    assert [(await group.type("approve", plan, at=name)).exit_code for name in "ab"] == [0, 0]
    await group.expect(f"apply {plan} --why partner", 0, "applied", "applied")
    here, there = [{**(await group.history(name))[0], "at": ""} for name in "ab"]
    assert here == there
    assert (there["why"], there["plan"][:12], bool(there["actor"])) == ("partner", plan, True)
    worker = await call_worker(group.folder / "b/var/workers/2/admin.sock", "GET", "/config", b"", 30)
    assert worker[1]["hash"] == here["table"]
    await group.expect("rollback", 1, "refused", "refused", at="b")
    assert await group.last_changes() == ["apply", "apply"]


async def test_nodes_that_differ_in_their_address_change_together(group: Group) -> None:
    group.own_settings = {"b": 'http = "127.0.0.1:0"\n'}
    group.start("a")
    group.start("b")
    await group.wait_for(2)
    assert "up; last seen" in (await group.type("doctor")).output
    group.write(NEW)
    await group.expect("apply --yes", 0, "applied", "applied")
    await group.expect("rollback", 0, "applied", "applied", at="b")
    assert await group.last_changes() == ["rollback", "rollback"]


def test_only_the_addresses_and_the_data_folder_of_nodes_may_differ(tmp_path: Path) -> None:
    def shared_hash(text: str) -> str:
        (tmp_path / "routes.toml").write_text(f"esb = 2\n{text}")
        return load(tmp_path / "routes.toml", registry()).shared_hash

    for text in ('[bus]\nhttp = "127.0.0.1:1"', 'bus = { data = "z" }', '[ bus ] # node z\n"data" = """\nz"""'):
        assert shared_hash(text) == shared_hash("")
    for text in ('[bus]\nname = "n%d"', '[target.erp]\nhttp = "POST http://127.0.0.1:%d"'):
        assert shared_hash(text % 1) != shared_hash(text % 2)


async def test_a_too_old_or_dead_node_holds_up_a_change_until_it_is_left_out(
    group: Group, tmp_path_factory: pytest.TempPathFactory
) -> None:
    group.start("a")
    group.start("dead")
    await group.wait_for(2)
    group.start("old", PYTHONPATH=str(unpack_release("fc5df87e", "0.6.0", tmp_path_factory.mktemp("source"))))

    async def is_refused() -> bool:
        return "S723" in (await group.type("account")).stderr

    await until(is_refused, pause=0.3, seconds=90)
    group.nodes["dead"].kill()
    group.write(NEW)
    assert "S723" in (await group.expect("apply --yes", 1, "ready", "absent", "absent"))["nodes"][2]["reason"]
    await group.expect("apply --yes --without dead --without old", 0, "applied", "left out", "left out")
    assert [(await group.history(name))[0]["what"] for name in ("a", "dead")] == ["apply", "start"]
    assert "S723" in (await group.type("history", at="old")).stderr


@pytest.mark.slow
async def test_a_single_bus_is_a_group_of_one_node(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        group = Group(tmp_path, "embedded", stack)
        group.start("a")
        await group.wait_for(1)
        group.write("[broken")
        await group.expect("plan", 1, "refused")
        group.write(NEW)
        planned = await group.type("plan", "--all-nodes")
        assert planned.stdout.startswith("node a:\n"), planned.output
        assert "\tcopy\t" in planned.stdout
        await group.expect("apply " + planned.stderr.partition("next: esb apply ")[2].split()[0], 0, "applied")
