"""Each delivery keeps what it sent and what was answered: without logins, masked, and as long as `retain` says."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.http_peer import answer, peer
from support.order_bus import (
    MAPPED,
    ORDER,
    SENT,
    command,
    count_rows,
    delivery_of,
    open_bus,
    prune_after,
    rewrite_in_version_11,
    send,
)

from esb import Reply
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held


@pytest.mark.slow
async def test_trace_and_show_print_request_and_answer_without_the_login(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("open/sesame-1")
    async with peer(answer(201, 'A-17 for open/sesame-1 "open\\/sesame-1" \x1b[31m')) as erp:
        target = f"""http = "POST {erp.url()}/{{body.number}}"\nheaders = {{ X-Plant = "7" }}\nauth = "erp"
[auth.erp]\nbearer = "secret:erp"\n[secrets]\nerp = "file:token"
"""
        async with open_bus(tmp_path, target) as bus:
            uid = await send(bus)
    assert erp.seen[0].body.decode() == SENT
    for words in (["trace", "4711"], ["messages", "show", uid]):
        text = await command(tmp_path, *words)
        assert {line.strip() for line in text.splitlines()} >= {
            f"sent: POST {erp.url()}/4711 (31 bytes)", "> X-Plant: 7", "> Content-Type: application/json", f"> {SENT}",
            "answered: 201", '< A-17 for *** "***" \\x1b[31m',
        }  # fmt: skip
        assert "Authorization" not in text
    assert not any(b"sesame" in file.read_bytes() for file in (tmp_path / "var").glob("esb.db*"))


async def test_a_refused_attempt_is_kept_until_the_next_one_replaces_it(tmp_path: Path) -> None:
    async with peer(answer(422, "no plant"), answer(200, "x" * 20_000)) as erp:
        async with open_bus(tmp_path, f'http = "GET {erp.url()}"', retain='sent = "1h"') as bus:
            uid = await send(bus)
            await prune_after(bus, 2)
            sent = (await delivery_of(bus, uid))["sent"]
            assert (sent["status"], sent["answer"]["text"], sent["body"]) == (422, "no plant", None)
            await release_held(create_control_bus(bus.bus), {"kind": "dead", "ids": [uid]})
            await bus.settled()
            sent = (await delivery_of(bus, uid, body="1"))["sent"]
        assert (sent["status"], sent["answer"]) == (200, {"text": "x" * 16_000, "size": 20_000, "cut": True})


async def test_the_record_of_a_batch_shows_its_request_but_no_other_message(tmp_path: Path) -> None:
    async with peer(answer(207, "both taken")) as erp:
        target = f'http = "POST {erp.url()}"\nbatch = {{ count = 2, wait = "1m" }}'
        async with open_bus(tmp_path, target) as bus:
            uid, _ = await send(bus), await send(bus, ORDER.replace("4711", "4712"))
            sent = (await delivery_of(bus, uid))["sent"]
    assert (sent["address"], sent["body"]["text"]) == (f"POST {erp.url()}", SENT)
    assert (sent["status"], sent["answer"], sent["batch"][-4:]) == (207, None, ".erp")


async def test_the_note_of_a_batch_shows_no_hidden_value_of_another_message(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(
        '[field]\nid = { type = "text" }\ncustomer = { class = "pii" }'
    )
    async with peer(answer(200, "Samsa is new")) as erp:
        target = f'http = "POST {erp.url()}"\nbatch = {{ count = 2, wait = "1m" }}'
        async with open_bus(tmp_path, target, steps='{ check = "order@1" }') as bus:
            uid, _ = await send(bus), await send(bus, ORDER.replace("Huber", "Samsa"))
            assert "Samsa" not in str(await delivery_of(bus, uid))
            assert "Samsa" in (await delivery_of(bus, uid, unmask="a complaint"))["note"]


async def test_the_record_of_a_file_has_its_final_name(tmp_path: Path) -> None:
    async with open_bus(tmp_path, 'file = "out"\nname = "o.json"\nexists = "number"') as bus:
        addresses = {(await delivery_of(bus, await send(bus)))["sent"]["address"] for _ in range(2)}
    assert len(addresses) == 2
    assert addresses == {str(file) for file in (tmp_path / "out").glob("o*")}


async def test_the_record_of_a_program_has_its_exit_code_and_output(tmp_path: Path) -> None:
    async with open_bus(tmp_path, 'run = ["/bin/cat", "-"]') as bus:
        sent = (await delivery_of(bus, await send(bus)))["sent"]
    assert (sent["address"], sent["status"], sent["answer"]["text"]) == ("/bin/cat -", 0, SENT)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [MAPPED, '{ write = "json" }'])
async def test_hidden_values_are_masked_in_every_part_also_after_the_body_is_gone(tmp_path: Path, steps: str) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "order@1.toml").write_text(
        '[field]\nid = { type = "text" }\ncustomer = { class = "pii" }'
    )
    name, value = 'Jörg "J" Samsa', "{body.who}" if steps == MAPPED else "{body.customer}"
    async with peer(answer(200, json.dumps({"text": f"hello {name}"}))) as erp:
        target = f'http = "POST {erp.url()}/for_{value}"\nheaders = {{ X-For = "{value}" }}'
        parts = {"steps": f'{{ check = "order@1" }}, {steps}', "retain": 'body = "1h", sent = "9h"'}
        async with open_bus(tmp_path, target, **parts) as bus:
            uid = await send(bus, json.dumps({"id": "4711", "customer": name}))
            shown = await delivery_of(bus, uid)
            assert all("pii:" in str(shown["sent"][part]) for part in ("address", "headers", "body", "answer"))
            assert "Samsa" not in str(shown)
            await prune_after(bus, 2)
            assert "Samsa" not in str(await delivery_of(bus, uid))
            clear = (await delivery_of(bus, uid, unmask="a complaint"))["sent"]
            assert clear["body"]["text"] == erp.seen[0].body.decode()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("retain", "bodies"),
    [
        ('body = "3h"', 0),
        ('sent = "3h"', 2),
        ('body = "1h", sent = "3h"', 0),
        ('body = "1h", journey = "3h", sent = "9h"', 0),
    ],
)
async def test_the_record_stays_as_long_as_retain_says(tmp_path: Path, retain: str, bodies: int) -> None:
    async with open_bus(tmp_path, retain=retain) as bus:
        bus.targets["erp"].answer(Reply(status=201, body=b"A-17"))
        uid = await send(bus)
        await prune_after(bus, 2)
        sent = (await delivery_of(bus, uid))["sent"]
        assert (sent["address"], sent["body"]["text"], sent["answer"]["text"]) == ("memory erp", SENT, "A-17")
        await prune_after(bus, 2)
        assert (await count_rows(bus, "sent"), await count_rows(bus, "body")) == (0, bodies)


@pytest.mark.slow
async def test_records_are_deleted_when_the_store_is_full(tmp_path: Path) -> None:
    async with open_bus(tmp_path, retain='body = "1h", sent = "9h"') as bus:
        await send(bus)
        await prune_after(bus, 2, space=1)
        assert (await count_rows(bus, "sent"), await count_rows(bus, "body")) == (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("own", ["", 'retain = { body = "1d" }'])
async def test_zero_keeps_no_record_until_a_reload_switches_it_on(tmp_path: Path, own: str) -> None:
    async with open_bus(tmp_path, retain='sent = "0"', route=f'to = ["erp"]\n{own}') as bus:
        bus.targets["erp"].answer("200", "422 no")
        assert [(await delivery_of(bus, await send(bus)))["sent"] for _ in range(2)] == [None, None]
        await bus.apply_config(bus.bus.config.file.read_text().replace('"0"', '"1d"'))
        await send(bus)
        assert await count_rows(bus, "sent") == 1


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 100_000])
async def test_an_equal_body_for_two_targets_is_stored_once(tmp_path: Path, size: int) -> None:
    targets = "".join(f'[target.{name}]\nmemory = "{name}"\ndo = [{MAPPED}]\n' for name in "ab")
    async with open_bus(tmp_path, steps="", route=f'to = ["a", "b", "erp"]\n{targets}') as bus:
        uid = await send(bus, ORDER.replace("Huber", "x " * size))
        assert (await count_rows(bus, "sent"), await count_rows(bus, "body")) == (3, 2)
        assert (await delivery_of(bus, uid, body="1"))["sent"]["body"]["text"] == SENT.replace("Huber", "x " * size)


@pytest.mark.slow
async def test_an_older_store_is_read_while_stopped_and_migrated_at_the_start(tmp_path: Path) -> None:
    async def read_all() -> list[Any]:
        status = json.loads((await command(tmp_path, "status", "--json")).rpartition("}")[0] + "}")
        counts = [(item["dead"], item["retrying"]) for item in status["targets"]]
        return [counts, status["held"], await command(tmp_path, "held", "list")]

    async with open_bus(tmp_path) as bus:
        bus.targets["erp"].answer("200", "422 no", "422 no", "500")
        uid, *_ = [await send(bus, body) for body in (*[ORDER] * 4, "{")]
    before, file = await read_all(), tmp_path / "var" / "esb.db"
    assert before[:2] == [[(2, 1)], [{"name": "orders", "quarantine": 1}]]
    rewrite_in_version_11(file)
    content = file.read_bytes()
    assert await read_all() == before
    assert "delivered by" in await command(tmp_path, "trace", uid)
    await command(tmp_path, "backup", str(tmp_path / "before-upgrade"))
    with closing(sqlite3.connect(tmp_path / "before-upgrade" / "esb.db")) as copy:
        assert copy.execute("PRAGMA user_version").fetchone() == (11,), "the older esb can restore it"
    assert file.read_bytes() == content
    async with open_bus(tmp_path) as bus:
        assert (await delivery_of(bus, uid))["sent"] is None
        assert (await delivery_of(bus, await send(bus)))["sent"]["body"]["text"] == SENT
    assert await read_all() == before
