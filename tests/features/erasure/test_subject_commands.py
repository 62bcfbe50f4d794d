"""`esb subject` reaches all workers and nodes, says when it does not, and needs the highest role."""

import json
import shutil
import sqlite3
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.command_bus import CommandBus
from support.nodes import BEGIN as NODE_BEGIN
from support.nodes import controlled, group
from support.ports import free_port
from support.subject_bus import BEGIN, KEYS, READ, files_with, open_subject_bus, person
from support.users import USERS, bearer, limited_user, user_section
from support.waiting import block_until, until

from esb import Reply
from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.admin.store import message_queries
from esb.features.erasure import erasures

ANN, BOB = "Qzann7", "Qzbob7"
SUBJECT = f"customer={ANN}-id"
ROUTES = f"""
[target.erp]
file = "out"
off = "for the test"
[route.orders]
from = {{ http = "POST /orders" }}
do = [{READ}]
once = "{{body.n}}"
{KEYS}
to = ["erp", "topic:order"]
[route.billing]
from = {{ topic = "order" }}
do = [{READ}]
once = "billed {{body.n}}"
to = ["erp"]
"""


def count_messages(store: Path) -> int:
    with closing(sqlite3.connect(store)) as db:
        return db.execute("SELECT count(*) FROM message").fetchone()[0]


@pytest.mark.slow
def test_the_commands_reach_all_workers_and_a_stopped_bus(tmp_path: Path) -> None:
    bus = CommandBus(tmp_path, BEGIN + f'[bus]\nhttp = "127.0.0.1:{free_port()}"\n' + ROUTES)
    with bus.running("--workers", "2"):
        for n in range(7):
            bus.accepted("orders", json.dumps(person(ANN if n else BOB, n=n)))
        stores = list((tmp_path / "var").glob("workers/*/esb.db"))
        block_until(lambda: sum(map(count_messages, stores)) == 21)
        assert all(map(count_messages, stores))
        assert len(json.loads(bus.call("subject", "export", SUBJECT).stdout)["exported"]) == 18
        assert bus.json("subject", "hold", SUBJECT, "--name", "case", "--why", "lawsuit")["holds"][0]["stores"] == 2
        assert bus.call("subject", "erase", SUBJECT, "--yes").exit_code == 1
        assert "also found, and cannot be erased yet" in bus.call("subject", "find", SUBJECT).output
        assert bus.json("subject", "release", "case", "--why", "closed") == {"released": "case"}
        assert bus.call("subject", "erase", SUBJECT).exit_code == 2, "there is no terminal to ask on"

        receipt = bus.json("subject", "erase", SUBJECT, "--yes")
        assert (receipt["complete"], receipt["counts"]["messages"], len(receipt["stores"])) == (True, 18, 2)
        assert receipt["targets"] == [{"target": "erp", "received": 0, "dropped": 12, "queued": 0}]
        assert bus.call("backup", str(tmp_path / "backup")).exit_code == 0
        assert files_with(tmp_path / "var", ANN) == files_with(tmp_path / "backup", ANN) == []
    erase = ("subject", "erase", f"customer={BOB}-id", "--yes")
    result = bus.call(*erase)
    assert (result.exit_code, "3 own messages" in result.stdout, f"{tmp_path}/backup:" in result.stdout) == (
        0,
        True,
        True,
    )
    (tmp_path / "var" / "logo.png").write_bytes(bytes(range(256)))
    result = bus.call(*erase)
    assert (result.exit_code, "--accept other-files" in result.stderr) == (1, True)
    assert bus.call(*erase, "--accept", "other-files").exit_code == 2
    result = bus.call(*erase, "--accept", "other-files", "--reason", "it is a logo")
    assert (result.exit_code, "closed with exceptions" in result.stdout, "complete" in result.stdout) == (
        0,
        True,
        False,
    )
    assert files_with(tmp_path / "var", BOB) == []
    assert bus.json("subject", "holds")["holds"] == []
    assert bus.call("account").exit_code == 0


@pytest.mark.slow
def test_a_hold_goes_to_new_workers_and_erasure_works_in_their_encrypted_stores(tmp_path: Path) -> None:
    settings = f'[bus]\nhttp = "127.0.0.1:{free_port()}"\nencrypt = "secret:key"\n[secrets]\nkey = "file:key"\n'
    bus = CommandBus(tmp_path, BEGIN + settings + ROUTES)
    (tmp_path / "key").write_text("k" * 40)
    with bus.running():
        placed = bus.call("subject", "hold", SUBJECT, "--name", "case", "--why", "lawsuit")
        assert (placed.exit_code, "covers no message yet" in placed.output) == (0, True)
    with bus.running("--workers", "2"):
        for n in range(4):
            bus.accepted("orders", json.dumps(person(ANN, n=n)))
        assert [(item["name"], item["stores"]) for item in bus.json("subject", "holds")["holds"]] == [("case", 2)]
        assert "C810" in bus.call("subject", "erase", SUBJECT, "--yes").output
        refused = bus.call("audit", "list", "--what", "refused request").stdout
        assert ("esb subject erase" in refused, "legal hold case" in refused, ANN in refused) == (True, True, False)
        bus.json("subject", "release", "case", "--why", "closed")
    with bus.running("--workers", "3"):
        assert bus.json("subject", "holds")["holds"] == []
        receipt = json.loads(bus.call("subject", "erase", SUBJECT, "--yes", "--json").stdout)
        assert receipt["counts"]["messages"] >= 8
        (place,) = receipt["remains"]
        assert (place["count"], place["examples"][0][:8]) == (1, "retired/"), "the first store still has the hold"
        shutil.rmtree(tmp_path / "var" / "retired")
        receipt = bus.json("subject", "erase", SUBJECT, "--yes")
        assert (receipt["complete"], len(receipt["stores"])) == (True, 3)
        assert bus.json("subject", "find", SUBJECT)["items"] == []


@pytest.mark.slow
async def test_only_an_admin_may_ask_and_an_export_needs_the_right_to_see_payloads(tmp_path: Path) -> None:
    port = free_port()
    users = USERS + user_section("adam", "admin") + limited_user("rita", '"*" = ["see", "payloads", "apply"]')
    text = f'{BEGIN}[bus]\nadmin = "127.0.0.1:{port}"\nhide = ["mail"]\n{ROUTES}{users}'
    hold = {"name": "case", "reason": "lawsuit"}
    requests = {verb: {"subject": SUBJECT} for verb in ("find", "export", "erase")}
    requests |= {"hold": {**hold, "route": "orders"}, "holds": None, "release": hold}
    async with (
        open_subject_bus(tmp_path, text) as bus,
        serve_api(bus.bus, Metrics()),
        aiohttp.ClientSession(f"http://127.0.0.1:{port}") as client,
    ):

        async def ask(user: str, verb: str, **more: str) -> tuple[int, str]:
            fields = requests[verb] and requests[verb] | more
            method = "GET" if fields is None else "POST"
            async with client.request(method, f"/subject/{verb}", json=fields, headers=bearer(user)) as response:
                return response.status, await response.text()

        await bus.send("orders", json.dumps(person(ANN, n=1)))
        assert {(await ask(user, verb))[0] for user in ("vera", "paula", "rita") for verb in requests} == {403}
        status, exported = await ask("ada", "export")
        assert (status, f"{ANN}-id" in exported, f"{ANN}@" in exported) == (200, True, False)
        assert (await ask("ada", "export", unmask="access"))[0] == 401
        assert [(await ask("adam", verb, **({"actor": "ada"} if verb == "erase" else {})))[0] for verb in requests] == [
            200,
            403,
            200,
            200,
            200,
            200,
        ]
        actions = await bus.bus.store.query(message_queries.actions)
        assert [item.actor for item in actions if item.what == "erase"] == ["adam"]
        assert ANN not in repr(actions)


NODES = NODE_BEGIN + (
    '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "nodes" }}\nonce = "{{body.mail}} {{body.n}}"\n'
    'do = [{{ read = "json" }}]\nkeys = {{ customer = "{{body.customer}}" }}\nto = ["erp", "route:groups"]\n'
    "[route.groups]\nfrom = {{ route = true }}\n"
    'do = [{{ read = "json" }}, {{ gather = "{{body.n}}", until = {{ idle = "1h" }} }}]\nto = ["erp"]\n'
)


async def test_an_erasure_reaches_the_groups_keys_and_receipts_of_other_nodes_and_names_a_missing_node(
    tmp_path: Path, broker: Any
) -> None:
    async with AsyncExitStack() as stack:
        a, b = await group(stack, tmp_path, broker.url, "a", "b", text=NODES)
        for node in (a, b):
            node.targets["erp"].answer(*[lambda delivery: Reply(body=delivery.content)] * 20)
        for n in range(12):
            await a.send(json.dumps(person(ANN if n else BOB, n=n)))

        async def count_items() -> int:
            return sum(
                [
                    await node.bus.store.query(lambda db: db.execute("SELECT count(*) FROM item").fetchone()[0])
                    for node in (a, b)
                ]
            )

        async def is_gathered() -> bool:
            return await count_items() == 12 and not await a.unsettled()

        await until(is_gathered)
        assert files_with(tmp_path / "b" / "var", ANN)
        result = await a.type("subject", "erase", SUBJECT, "--yes")
        assert result.exit_code == 0, result.output
        assert "queues of the broker" in result.stdout
        assert files_with(tmp_path / "a" / "var", ANN) == files_with(tmp_path / "b" / "var", ANN) == []
        assert (await count_items(), await a.balanced(), await b.balanced()) == (1, True, True)

        async with controlled(tmp_path, broker.url, NODES, a.bus.config.bus.name, "c"):
            await until(lambda: len(a.bus.cluster.membership.member_list.members) == 2)
        result = await a.type("subject", "erase", f"customer={BOB}-id", "--yes", "--json")
        receipt = json.loads(result.stdout)
        assert (result.exit_code, receipt["complete"]) == (3, False)
        assert "node c" in receipt["missing"][0]


async def test_a_hold_reaches_all_nodes_and_status_names_a_node_that_lacks_it_or_cannot_erase(
    tmp_path: Path, broker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(erasures, "PROBLEM_INTERVAL_S", 0)
    async with AsyncExitStack() as stack:
        a, b = await group(stack, tmp_path, broker.url, "a", "b", text=NODES)
        hold = ("subject", "hold", SUBJECT, "--name", "case", "--why", "lawsuit")
        assert (await a.type(*hold)).exit_code == 0
        assert "C810" in (await b.type("subject", "erase", SUBJECT, "--yes")).output

        c = await stack.enter_async_context(controlled(tmp_path, broker.url, NODES, a.bus.config.bus.name, "c"))
        await until(lambda: len(a.bus.cluster.membership.member_list.members) == 2)
        await a.bus.maintenance.run_once()
        assert "node c lacks the legal hold case" in a.bus.maintenance.errors["the legal holds of other nodes"]
        assert (await a.type(*hold)).exit_code == 0
        await a.bus.maintenance.run_once()
        assert a.bus.maintenance.errors == {}

        async def refuse(method: str, path: str, request: bytes) -> tuple[int, bytes]:
            return 501, json.dumps({"title": f"unknown request {method} {path}", "status": 501}).encode()

        c.bus.cluster.membership.handle_request = refuse
        result = await a.type("subject", "erase", f"customer={BOB}-id", "--yes")
        assert (result.exit_code, "node c could not reply" in result.stdout) == (3, True)
