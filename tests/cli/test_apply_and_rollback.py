"""`esb apply`, `esb history` and `esb rollback` change the configuration of a running bus."""

import asyncio
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

import aiohttp
import pytest
from support.command_bus import CommandBus
from support.ports import free_port
from support.waiting import block_until

from esb.config.loader import load
from esb.engine.store.config_changes import plan_hash
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "changing"
[defaults]
owner = "sales@example.org"
[target.out]
file = "out"
[target.old]
file = "old"
paused = "moves out"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { set = { "body.by" = "'ONE'" } }, { write = "json" }]
to = ["out"]
[route.left]
from = { memory = "left" }
to = ["old"]
"""


class Shop(CommandBus):
    """Its configuration is changed on disk first, and taken then."""

    def write(self, text: str) -> str:
        """The hash of the configuration that is on disk now."""
        (self.folder / "routes.toml").write_text(text)
        return load(self.folder / "routes.toml", load_plugins()).hash

    def planned(self, text: str, **moved: str) -> str:
        """The plan from what runs to this text."""
        wanted = self.write(text)
        return plan_hash(self.json("status")["hash"], wanted, moved)

    def came(self, folder: str = "out") -> list[str]:
        """The finished files. A file that is being written begins with a dot."""
        return sorted(path.read_text() for path in (self.folder / folder).glob("[!.]*"))

    def order(self) -> None:
        """One more, delivered."""
        before = len(self.came())
        self.accepted("orders", "{}")
        block_until(lambda: len(self.came()) > before)


def by(*names: str) -> list[str]:
    return sorted(f'{{"by":"{name}"}}' for name in names)


def test_a_plan_is_applied_and_rolled_back_and_a_restart_keeps_the_rollback(tmp_path: Path) -> None:
    shop, two = Shop(tmp_path, CONFIG), CONFIG.replace("ONE", "TWO")
    with shop.running():
        shop.order()
        first = shop.json("status")["hash"]
        plan = shop.planned(two)
        output = shop.call("apply", plan[:12], "--why", "a better name")
        assert output.exit_code == 0, output.output
        shop.order()
        assert shop.came() == by("ONE", "TWO")
        made = shop.json("history")["changes"]
        assert [(item["what"], item["why"], item["table"], item["plan"]) for item in made[:1]] == [
            ("apply", "a better name", shop.json("status")["hash"], plan)
        ]
        assert [item["what"] for item in made] == ["apply", "start"]
        output = shop.call("apply", plan)
        assert (output.exit_code, "S570" in output.output) == (1, True), "what runs has moved"

        output = shop.call("rollback", "--why", "it was not")
        assert output.exit_code == 0, output.output
        assert "on disk" in output.output
        assert "esb status reminds you" in output.stderr
        assert shop.json("status")["hash"] == first
        assert [item["component"] for item in shop.json("status")["problems"]] == ["table"]
        shop.order()
        assert shop.came() == by("ONE", "ONE", "TWO")
        output = shop.call("rollback")
        assert (output.exit_code, "S571" in output.output) == (1, True), "there was none before"
    with shop.running():
        assert shop.json("status")["hash"] == first, "the files on disk are the ones that were left"
        assert "rolled back" in str(shop.json("status")["problems"])
    shop.write(CONFIG.replace("ONE", "THREE"))
    with shop.running():
        shop.order()
        assert by("THREE")[0] in shop.came(), "another file on disk is taken"
        assert shop.json("status")["problems"] == []


def test_an_invalid_configuration_and_an_outdated_plan_are_refused_and_change_nothing(tmp_path: Path) -> None:
    shop = Shop(tmp_path, CONFIG)
    with shop.running():
        before = shop.json("status")["hash"]
        plan = shop.planned(CONFIG.replace("ONE", "TWO"))
        (tmp_path / "routes.toml").write_text(CONFIG.replace('["out"]', '["uot"]').replace("read =", "raed ="))
        output = shop.call("apply", plan)
        assert output.exit_code == 1
        assert all(word in output.output for word in ("routes.toml:14", "uot", "raed", "continues")), output.output
        (tmp_path / "routes.toml").write_text(CONFIG.replace("ONE", "FOUR"))
        assert "S570" in shop.call("apply", plan).output
        plan = shop.planned(CONFIG.replace('name = "changing"', 'name = "other"'))
        assert "E260" in shop.call("apply", plan).output
        assert shop.json("status")["hash"] == before


def test_deliveries_of_a_removed_target_go_where_the_plan_said(tmp_path: Path) -> None:
    shop = Shop(tmp_path, CONFIG)
    with shop.running():
        shop.accepted("left", "x")
        less = CONFIG.replace('[target.old]\nfile = "old"\npaused = "moves out"\n', "").replace('["old"]', '["out"]')
        plan = shop.planned(less, old="out")
        assert "S570" in shop.call("apply", plan).output, "where they go is part of the plan"
        output = shop.call("apply", plan, "--move", "old=out")
        assert output.exit_code == 0, output.output
        block_until(lambda: shop.came() == ["x"])
        assert shop.json("account")["balanced"]


def test_a_configuration_may_wait_until_its_new_targets_answer(tmp_path: Path) -> None:
    shop = Shop(tmp_path, CONFIG)
    with shop.running(), HTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as bank:
        port = bank.server_port
        new = f'[target.bank]\nhttp = "POST http://127.0.0.1:{port}/in"\nsafe_to_repeat = true\n'
        there = shop.planned(CONFIG.replace('to = ["out"]', 'to = ["out", "bank"]') + new)
        before = shop.json("status")["hash"]
        gone = free_port()
        away = shop.planned(CONFIG.replace('to = ["out"]', 'to = ["out", "bank"]') + new.replace(str(port), str(gone)))
        output = shop.call("apply", away, "--probe")
        assert (output.exit_code, "S586" in output.output, "bank (" in output.output) == (1, True, True), output.output
        assert shop.json("status")["hash"] == before
        assert shop.planned(CONFIG.replace('to = ["out"]', 'to = ["out", "bank"]') + new) == there
        Thread(target=bank.handle_request, daemon=True).start()
        output = shop.call("apply", there, "--probe")
        assert (output.exit_code, "the login of bank is untested" in output.output) == (0, True), output.output


@pytest.mark.parametrize("words", [("apply", "12345678"), ("rollback",)])
def test_a_stopped_bus_refuses_apply(tmp_path: Path, words: tuple[str, ...]) -> None:
    assert Shop(tmp_path, CONFIG).call(*words).exit_code == 3


@pytest.mark.parametrize("words", [(), ("--workers", "2")])
def test_a_saved_configuration_is_reloaded_and_an_invalid_one_leaves_the_old_one_serving(
    tmp_path: Path, words: tuple[str, ...]
) -> None:
    text = CONFIG.replace("[bus]", '[bus]\nreload = "watch"')
    shop = Shop(tmp_path, text)
    with shop.running(*words) as running_bus:
        block_until(lambda: "absent" not in shop.json("status"))
        second = shop.write(text.replace("ONE", "TWO"))
        block_until(lambda: shop.json("status")["hash"] == second)
        shop.order()
        assert shop.came() == by("TWO")
        (tmp_path / "routes.toml").write_text(text.replace("read =", "raed ="))
        block_until(lambda: bool(shop.json("status")["problems"]))
        (problem,) = shop.json("status")["problems"]
        assert problem["component"] == "table"
        assert "routes.toml:15" in problem["reason"]
        shop.order()
        assert shop.came() == by("TWO", "TWO")
        assert running_bus.tail().count("is not applied") == 1
        third = shop.write(text.replace("ONE", "THREE"))
        block_until(lambda: shop.json("status")["hash"] == third)
        block_until(lambda: shop.json("status")["problems"] == [])
        block_until(lambda: [item["what"] for item in shop.json("history")["changes"]] == ["reload", "reload", "start"])


async def asked(folder: Path, worker: int, method: str, path: str) -> Any:
    """One worker's own answer."""
    connector = aiohttp.UnixConnector(path=str(folder / "var" / "workers" / str(worker) / "admin.sock"))
    async with aiohttp.ClientSession(connector=connector) as session:
        content = {"json": {}} if method == "POST" else {}
        async with session.request(method, f"http://esb{path}", headers={"Esb-Ask": "here"}, **content) as answer:  # type: ignore[arg-type]
            return await answer.json()


def test_all_workers_of_a_machine_apply_a_configuration_or_none_does(tmp_path: Path) -> None:
    shop = Shop(tmp_path, CONFIG)

    def hashes() -> set[str]:
        return {asyncio.run(asked(tmp_path, number, "GET", "/status"))["hash"] for number in (1, 2)}

    with shop.running("--workers", "2"):
        block_until(lambda: "absent" not in shop.json("status"))
        first = hashes()
        output = shop.call("apply", shop.planned(CONFIG.replace("ONE", "TWO")))
        assert output.exit_code == 0, output.output
        second = hashes()
        assert len(second) == 1
        assert first != second
        assert shop.call("rollback").exit_code == 0
        assert hashes() == first
        asyncio.run(asked(tmp_path, 2, "POST", "/drain"))
        output = shop.call("apply", shop.planned(CONFIG.replace("ONE", "THREE")))
        assert (output.exit_code, "drained" in output.output) == (1, True), output.output
        assert hashes() == first, "the other one could have"


def test_a_schema_in_a_subfolder_is_planned_applied_and_rolled_back(tmp_path: Path) -> None:
    schema = '<schema xmlns="http://www.w3.org/2001/XMLSchema" {}>{}</schema>'.format
    (main := tmp_path / "contracts/std/main/doc.xsd").parent.mkdir(parents=True)
    main.write_text(schema('targetNamespace="urn:a"', '<include schemaLocation="../id.xsd"/>'))
    (tmp_path / "contracts/doc@1.xsd").write_text(schema("", '<include schemaLocation="std/main/doc.xsd"/>'))
    (inner := tmp_path / "contracts/std/id.xsd").write_text(schema("", '<element name="Id" type="string"/>'))
    route = '[route.docs]\nfrom = { memory = "docs" }\ndo = [{ check = "doc@1", bad = "reply 422" }]\nto = ["out"]\n'
    shop, letter = Shop(tmp_path, CONFIG + route), '<Id xmlns="urn:a">x</Id>'
    with shop.running():
        shop.accepted("docs", letter)
        inner.write_text(schema("", '<element name="Id" type="int"/>'))
        output = shop.call("plan").output
        assert "contracts/std/id.xsd" in output
        assert "M230" in output, "the stored message is tried with the new file"
        assert shop.call("apply", shop.planned(CONFIG + route)).exit_code == 0
        assert "M230" in shop.post("docs", letter).output
        assert shop.call("rollback").exit_code == 0
        shop.accepted("docs", letter)
    with shop.running():
        shop.accepted("docs", letter)
