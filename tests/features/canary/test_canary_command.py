"""`esb canary` at a bus of its own process, over restarts."""

from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

from esb.engine.store.config_changes import read_history
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.features.canary import queries
from esb.features.canary.evidence import TrialRecord, unpack

pytestmark = pytest.mark.slow

HEAD = """esb = 2
[bus]
http = "127.0.0.1:1"
canary = { config = "next.toml", share = "100%", undo_if = ["output differs > 0.1%"] }
[defaults]
owner = "t@example.org"
[target.out]
file = "out"
"""
ROUTE = """[route.r]
from = { route = true }
do = [{ read = "json" }, { set = { "body.by" = "'ONE'" } }, { write = "json" }]
to = ["out"]
"""
NEXT = "".join(line for line in HEAD.splitlines(keepends=True) if "canary" not in line) + ROUTE


def test_a_restart_resumes_neither_an_undone_nor_a_promoted_canary(tmp_path: Path) -> None:
    (tmp_path / "next.toml").write_text(NEXT.replace("ONE", "TWO"))
    shop = CommandBus(tmp_path, HEAD + ROUTE)
    with shop.running():
        shop.accepted("r", '{"n": 1}')
        block_until(lambda: shop.json("canary", "status")["state"] == "undone")
        assert "S580" in shop.call("canary", "promote").output
        assert "undone" in shop.call("status").output
    with shop.running():
        before = shop.json("status")["hash"]
        assert shop.json("canary", "status")["state"] == "undone"
        (tmp_path / "next.toml").write_text(NEXT.replace("'ONE'", "'ON' + 'E'"))
        tried = shop.json("canary", "start")["table"]
        shop.accepted("r", '{"n": 2}')
        block_until(lambda: shop.json("canary", "status")["impact"]["same"] == 1)
        assert "S570" in shop.call("canary", "promote", "--configuration", before).output
        output = shop.call("canary", "promote", "--why", "it is the same", "--configuration", tried)
        assert (output.exit_code, "mv next.toml routes.toml" in output.output) == (0, True), output.output
        assert shop.json("status")["hash"] == tried != before
    with shop.running():
        assert shop.json("status")["hash"] == tried, "the old file does not come back by itself"
        assert [item["what"] for item in shop.json("history")["changes"]] == ["promote", "start"]
    (tmp_path / "next.toml").rename(tmp_path / "routes.toml")
    with shop.running():
        assert shop.json("status")["hash"] == tried
        assert "! 1 message reached out with other content" in shop.call("canary", "status").output
        assert shop.json("canary", "undo", "--acknowledge")["messages"] == 1
        assert shop.json("status")["problems"] == []
        output = shop.call("rollback")
        assert output.exit_code == 0, "though the file is gone that the configuration before wanted to try"
        assert shop.json("status")["hash"] == before
        assert shop.json("canary", "status")["state"] == "none"


def test_a_killed_bus_resumes_its_canary_with_all_its_evidence(tmp_path: Path) -> None:
    (tmp_path / "next.toml").write_text(NEXT.replace("ONE", "TWO"))
    shop = CommandBus(tmp_path, HEAD.replace("0.1%", "2%") + ROUTE)
    with shop.running() as running_bus:
        for number in range(2):
            shop.accepted("r", f'{{"n": {number}}}')
        block_until(lambda: [len(item.timings) for item in _records(tmp_path)] == [2])
        block_until(lambda: [item["messages"] for item in shop.json("canary", "status")["sent"]] == [2])
        before = shop.json("canary", "status")
        (tmp_path / "next.toml").write_text("half wr")
        running_bus.kill()
        running_bus.start()
        block_until(shop.runs)
        after = shop.json("canary", "status")
        same = ("state", "table", "since", "impact", "sent", "proven")
        assert [after[name] for name in same] == [before[name] for name in same]
        shop.accepted("r", '{"n": 3}')
        block_until(lambda: shop.json("canary", "status")["state"] == "undone")
        output = shop.json("canary", "status")
        assert output["why"] == "output differs > 2%: 3 of 3 messages have a different result"
        block_until(lambda: [item["messages"] for item in shop.json("canary", "status")["sent"]] == [3])


def _records(folder: Path) -> list[TrialRecord]:
    """The records that each worker would have if it were killed now."""
    found = []
    for store in find_stores(folder / "var").values():
        with open_reader(store) as reader:
            found.append(reader.query(queries.read_trial))
    return [unpack(data) for data in found if data is not None]


def signed(text: str) -> str:
    """The same configuration, with a key that signs and messages that belong to one of the workers."""
    login = '[auth.ops]\napi-key = "file:keys"\n'
    once = text.replace("[route.r]", '[route.r]\nonce = "{body.n}"')
    return once.replace("[bus]", f'{login}[bus]\napprove = 1\napprovers = "ops"').replace("0.1%", "50%")


def test_workers_report_undo_and_promote_a_canary_together(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "next.toml").write_text(signed(NEXT.replace("ONE", "TWO")))
    (tmp_path / "keys").touch(0o600)
    crew = CommandBus(tmp_path, signed(HEAD + ROUTE))
    monkeypatch.setenv("ESB_KEY", crew.call("key", "new", "ops", "ann").stdout.strip())
    with crew.running("--workers", "2"):
        assert crew.json("status")["problems"] == []
        assert crew.call("canary", "undo", "--why", "not today").exit_code == 0
        block_until(lambda: [item.why for item in _records(tmp_path)] == ["not today"] * 2)
        output = crew.call("canary", "start")
        assert (output.exit_code, "! " in output.output) == (0, False), output.output
        block_until(lambda: [item.state for item in _records(tmp_path)] == ["tried"] * 2)
        output = crew.call("approve", crew.json("canary", "status")["plan"])
        assert (output.exit_code, "next: esb canary status" in output.output) == (0, True), output.output
        for number in range(6):
            crew.accepted("r", f'{{"n": {number}}}')
        block_until(lambda: sum(item["messages"] for item in crew.json("canary", "status")["sent"]) == 6)
        output = crew.json("canary", "status")
        tried = output["table"]
        assert (len(output["tables"]), len(output["sent"]), len(output["impact"]["groups"])) == (1, 1, 1)
        output = crew.call("canary", "promote", "--why", "it is right")
        assert (output.exit_code, "mv next.toml routes.toml" in output.output) == (0, True), output.output
        assert _running(tmp_path) == [tried] * 2
        assert crew.json("canary", "status")["state"] == "none"


def _running(folder: Path) -> list[str]:
    """The configuration of each worker."""
    found = []
    for store in find_stores(folder / "var").values():
        with open_reader(store) as reader:
            found += [item.plan.after for item in reader.query(read_history, 1)]
    return found
