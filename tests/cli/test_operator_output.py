"""The output of commands: safe text, local times, the cause of a failure, and useful advice."""

import json
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.waiting import block_until

import esb.cli
from esb.admin.endpoints import list_endpoints
from esb.admin.request_parsing import BadRequest
from esb.admin.store.part_activity import read_last_messages
from esb.cli.config_files import load_config
from esb.cli.logging_setup import JsonFormatter, TextFormatter
from esb.cli.monitoring.status_problems import next_command
from esb.engine.bus import open_bus
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.reader import open_reader

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
time_zone = "Asia/Kolkata"
plugins = "plugins"
hide = ["customer"]
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.api]
refusing = "api"
[target.out]
memory = "out"
[route.orders]
from = { memory = "in" }
contact = "+49 30 1234"
runbook = "https://wiki.example.org/orders"
review_by = 2020-01-01
keys = { order = "{body.id}" }
do = [{ read = "json" }, { write = "json" }]
to = ["api"]
[route.yearly]
from = { timer = "yearly", cron = "0 2 1 7 *" }
to = ["out"]
"""
PLUGIN = """
import json
from contextlib import asynccontextmanager
from msgspec import Struct
from esb import Component, Rejected, hook

class Options(Struct, frozen=True, forbid_unknown_fields=True):
    name: str

class Refusing:
    async def deliver(self, delivery):
        order = json.loads(await delivery.body())
        raise Rejected(order["why"], evidence=f"number is required for {order['customer']}\\x1b[2J".encode())

@asynccontextmanager
async def open_target(options, context):
    yield Refusing()

@hook
def esb_targets():
    return [Component(kind="target", name="refusing", about="Refuses", options=Options, main="name", open=open_target,
                      example='refusing = "api"')]
"""
HOSTILE = "\x1b]0;title\x07\x9b31m\u202e\r\nforged"
UNSAFE = re.compile("[\x1b\x07\x9b\u202e\r]|^forged", re.MULTILINE)
A_TIME = "2026-01-01T00:00:00.000+00:00"


def create_shop(folder: Path) -> CommandBus:
    (folder / "plugins").mkdir(mode=0o755)
    (folder / "plugins/refusing.py").write_text(PLUGIN)
    (folder / "plugins/refusing.py").chmod(0o644)
    return CommandBus(folder, CONFIG)


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandBus]:
    """A running bus with two dead letters of different reasons."""
    bus = create_shop(tmp_path_factory.mktemp("shop"))
    with bus.running():
        assert bus.call("status", "--fail-if-any").exit_code == 0
        for key, why in ((HOSTILE, "invalid"), (A_TIME, "unknown")):
            bus.accepted("orders", json.dumps({"id": key, "why": why, "customer": "Ann Miller"}, ensure_ascii=False))
        block_until(lambda: len(bus.json("held", "list", "--kind", "dead")["deliveries"]) == 2)
        yield bus


def test_the_text_of_a_sender_never_acts_in_the_terminal(shop: CommandBus) -> None:
    name = shop.json("messages")["messages"][-1]["id"]
    for command in (
        "messages",
        f"messages show {name} --body",
        f"trace {name}",
        "held list --kind dead",
        "held show --kind dead --all",
    ):
        for form in ([], ["--json"]):
            result = shop.call(*command.split(), *form)
            assert result.exit_code == 0
            assert not UNSAFE.search(result.output), command
    assert shop.json("messages", "show", name)["keys"] == {"order": HOSTILE}


@pytest.mark.quick
def test_commands_print_in_one_place() -> None:
    files = Path(esb.cli.__file__).parent.rglob("*.py")
    assert [file.name for file in files if re.search(r"\b(s?echo|print)\(", file.read_text())] == ["terminal.py"]


@pytest.mark.parametrize("ending", ["", "\udce4"], ids=["unicode", "not-utf-8"])
def test_log_lines_keep_their_text_and_stay_text(ending: str) -> None:
    record = logging.LogRecord("esb", logging.INFO, "", 0, HOSTILE + ending, None, None)
    assert not UNSAFE.search(TextFormatter().format(record) + JsonFormatter().format(record))
    assert json.loads(JsonFormatter().format(record))["message"] == HOSTILE + ending


def test_times_are_local_but_not_in_json_or_in_the_data_of_a_sender(shop: CommandBus) -> None:
    for command in ("messages", "history", "status", "held list --kind dead"):
        assert "+05:30" in shop.call(*command.split()).stdout
        assert "+05:30" not in shop.call(*command.split(), "--json").stdout
    assert "order=2026-01-01T00:00:00Z" in shop.call("messages").stdout
    said = shop.call("messages", "--since", "2026-03-01 02:00").stderr
    assert "is read as Asia/Kolkata: 2026-03-01T02:00:00+05:30" in said
    assert "is read as" not in shop.call("messages", "--since", "2026-03-01T02:00Z").stderr


def test_a_pipe_gets_headers_on_demand(shop: CommandBus, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "\napi\t0\t0\t0\t2\t\t\n" in shop.call("status").stdout
    assert "target  delivered  waiting" in shop.call("status", "--headers").stdout
    monkeypatch.setenv("ESB_HEADERS", "1")
    assert shop.call("held", "list", "--kind", "dead").stdout.startswith("kind  count  route")


def test_status_has_the_start_the_last_message_and_the_next_run(shop: CommandBus) -> None:
    text = shop.call("status").stdout
    assert re.search(r"started \S+ \(.* ago\)", text)
    assert re.search(r"route orders: last message \S+ \(.* ago\)", text)
    assert re.search(r"route yearly: next run \d+-07-01T02:00:00.000\+05:30 \(in ", text)
    assert shop.json("status")["routes"][0]["last"] == shop.json("messages")["messages"][0]["accepted"]


def test_the_last_message_of_a_quiet_route_is_known_by_its_hour(shop: CommandBus) -> None:
    with open_reader(shop.folder / "var") as reader:
        exact, rough = (reader.query(read_last_messages, ["orders"], rows)["orders"] for rows in (10, 0))
    assert (exact.is_exact, rough.is_exact, rough.at) == (True, False, exact.at // 3600 * 3600)


def test_status_and_lists_fail_on_demand(shop: CommandBus) -> None:
    assert shop.call("status").exit_code == 0
    assert shop.call("status", "--fail-if-any").exit_code == 1
    assert shop.call("status", "--fail-if-any", "--json").exit_code == 1
    assert shop.call("held", "list", "--kind", "dead", "--fail-if-any").stderr.endswith("2 items are dead\n")


def test_dead_letters_are_listed_with_the_response_without_hidden_values(shop: CommandBus) -> None:
    for more in ([], ["--all"]):
        text = shop.call("held", "list", "--kind", "dead", *more).stdout
        assert "number is required for" in text
        assert "Miller" not in text


def test_the_limit_applies_to_groups(shop: CommandBus) -> None:
    result = shop.call("held", "list", "--kind", "dead", "--limit", "1")
    assert len(result.stdout.splitlines()) == 1
    assert "1 of 2 groups" in result.stderr
    assert len(shop.json("held", "list", "--kind", "dead", "--limit", "1")["groups"]) == 1


def test_contact_and_runbook_are_shown_where_a_route_has_trouble(shop: CommandBus) -> None:
    for command in ("status", "held list --kind dead", "held show --kind dead --all", "graph"):
        text = shop.call(*command.split()).output
        assert "+49 30 1234" in text, command
        assert "https://wiki.example.org/orders" in text, command
    assert "review was due on 2020-01-01" in shop.call("status").stdout


@pytest.mark.parametrize(("day", "warns"), [("2020-01-01", True), ('"01.02.2999"', True), ('"2999-01-01"', False)])
def test_a_review_day_that_is_past_or_no_date_is_a_warning(tmp_path: Path, day: str, warns: bool) -> None:
    bus = create_shop(tmp_path)
    (tmp_path / "routes.toml").write_text(CONFIG.replace("2020-01-01", day))
    result = bus.call("check")
    assert (result.exit_code, "W331" in result.stdout) == (0, warns)


def test_unchanged_content_is_not_advised_for_a_replay(shop: CommandBus) -> None:
    assert shop.json("held", "replay", "--kind", "dead", "--all", "--diff")["next"].startswith("esb held show ")


def test_a_failing_target_comes_before_dead_letters(shop: CommandBus) -> None:

    status = shop.json("status")
    assert next_command(status) == "esb held list"
    status["targets"][1]["failing"] = "connection refused"
    assert next_command(status) == "esb waiting"


def test_text_that_is_not_utf_8_is_refused(shop: CommandBus) -> None:
    for words in (("pause", "target", "out", "--reason"), ("messages", "--key"), ("trace",)):
        result = shop.call(*words, "sp\udce4ter")
        assert (result.exit_code, "is not UTF-8" in result.stderr) == (2, True)
    assert shop.json("status")["targets"][1]["paused"] == ""
    pause = next(item for item in list_endpoints() if item.path == "/pause")
    with pytest.raises(BadRequest, match="reason is not UTF-8"):
        pause.parse({"body": {"scope": "target", "reason": "\udce4"}})


async def test_a_pause_and_its_end_are_committed_before_they_are_confirmed(tmp_path: Path) -> None:
    create_shop(tmp_path)
    async with open_bus(*load_config(tmp_path)) as bus:
        with open_reader(tmp_path / "var") as reader:
            await bus.pauses.pause("target", "out", "night")
            assert len(reader.query(read_pauses)) == 1
            await bus.pauses.resume("target", "out")
            assert not reader.query(read_pauses)


def test_a_restored_bus_accepts_nothing_until_it_is_resumed(
    shop: CommandBus, tmp_path_factory: pytest.TempPathFactory
) -> None:
    other = create_shop(tmp_path_factory.mktemp("other"))
    shop.json("backup", str(other.folder / "copy"))
    assert f"\tbackup\t{other.folder}/copy" in shop.call("actions").stdout
    other.json("restore", str(other.folder / "copy"))
    assert other.call("status", "--fail-if-any").exit_code == 1
    with other.running():
        refused = other.post("yearly", "x")
        assert (refused.exit_code, "esb resume bus" in refused.stderr) == (1, True)
        other.json("resume", "bus")
        empty = other.accepted("yearly", "")
        assert other.call("messages", "show", empty, "--body").stdout.endswith("body:\n\n")
