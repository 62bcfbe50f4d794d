"""`esb waiting` and `esb messages show` say in words why something waits, since when, until when, and what to do."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from support.command_bus import CommandBus
from support.ports import free_port
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "waiting"
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "5m" }}
[target.away]
http = "POST http://127.0.0.1:{port}/"
id_header = "Idempotency-Key"
order_by = "{{header.machine}}"
[target.shut]
memory = "shut"
off = "moved to another hall"
[target.held]
memory = "held"
[target.strict]
file = "strict"
name = "taken"
[route.away]
from = {{ memory = "waiting-away" }}
to = ["away"]
[route.shut]
from = {{ memory = "waiting-shut" }}
to = ["shut"]
[route.held]
from = {{ memory = "waiting-held" }}
to = ["held"]
[route.both]
from = {{ memory = "waiting-both" }}
do = [{{ read = "json" }}, {{ gather = "{{body.k}}", until = {{ idle = "1h" }} }}]
to = ["held"]
[route.strict]
from = {{ memory = "waiting-strict" }}
to = ["strict"]
"""


class Hall(CommandBus):
    """A bus in a folder, and the command line in front of it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, CONFIG.format(port=free_port()))
        (folder / "strict").mkdir()
        (folder / "strict" / "taken").touch()

    def send(self, route: str) -> str:
        return self.accepted(route, "x", "-H", "machine=M1")

    def waits(self, target: str) -> list[Any]:
        return [item["waits"] for item in self.json("waiting", "--target", target)["deliveries"]]

    def tried(self, target: str) -> bool:
        return any(item["attempts"] for item in self.json("waiting", "--target", target)["deliveries"])


@pytest.fixture
def hall(tmp_path: Path) -> Hall:
    return Hall(tmp_path)


def test_a_retry_says_what_failed_until_when_it_waits_and_how_to_try_now(hall: Hall) -> None:
    with hall.running():
        name = hall.send("away")
        block_until(lambda: hall.tried("away"))
        (waits,) = hall.waits("away")
        assert "(D411, " in waits["why"]
        assert "onnect" in waits["why"], "the words of the failure, not its code alone"
        assert waits["do"] == "Retry now: esb waiting now away. Probe: esb probe away"
        assert datetime.fromisoformat(waits["since"]) <= datetime.now(UTC)
        text = hall.call("waiting").stdout
        assert waits["why"].partition(" (")[0] in text
        assert "Retry now: esb waiting now away" in text
        shown = hall.call("messages", "show", name).stdout
        assert "     waits: " in shown
        assert "; to do: Retry now: esb waiting now away" in shown
        status = hall.call("status")
        assert "! target.away fails: D411 " in status.stdout, "from the first failure on"
        assert status.stderr == f"next: esb waiting {hall.option}\n"
        (group,) = hall.json("waiting", "--target", "away")["groups"]
        assert group["why"].partition(" (")[0] == waits["why"].partition(" (")[0]


def test_a_delivery_behind_another_of_its_key_names_that_one_r14(hall: Hall) -> None:
    with hall.running():
        first = hall.send("away")
        block_until(lambda: hall.tried("away"))
        hall.send("away")
        waits = hall.waits("away")[1]
        assert waits["why"] == f"waiting for {first}.away (due), with the same order key M1"
        assert waits["do"] == f"esb messages show {first}.away"
        assert hall.call("messages", "show", f"{first}.away").exit_code == 0


def test_a_pause_and_an_off_target_are_reported_with_their_reason_and_since_when(hall: Hall) -> None:
    with hall.running():
        before = datetime.now(UTC)
        end = "2100-01-01T00:00:00+00:00"
        assert hall.call("pause", "target", "held", "--reason", "stocktaking", "--until", end).exit_code == 0
        hall.send("held")
        hall.send("shut")
        (held,) = hall.waits("held")
        assert (held["why"], held["do"]) == ("paused: stocktaking", "esb resume target held")
        assert before.replace(microsecond=0) <= datetime.fromisoformat(held["since"]) <= datetime.now(UTC)
        assert datetime.fromisoformat(held["until"]) == datetime.fromisoformat(end)
        (shut,) = hall.waits("shut")
        assert shut["why"] == "the target is off in the configuration: moved to another hall"
        assert shut["do"] == 'Remove "off": edit target.shut.off, then run esb plan'
        text = hall.call("waiting").stdout
        assert "paused: stocktaking" in text
        assert "moved to another hall" in text
        file = hall.folder / "routes.toml"
        file.write_text(file.read_text().replace('off = "moved to another hall"\n', ""))
        assert hall.call(*hall.json("plan")["next"].split()[1:]).exit_code == 0
        block_until(lambda: not hall.waits("shut"))


def test_a_stopped_bus_reports_that_it_is_stopped_and_what_failed_before(hall: Hall) -> None:
    with hall.running():
        hall.send("away")
        block_until(lambda: hall.tried("away"))
        assert hall.call("pause", "target", "held", "--reason", "stocktaking").exit_code == 0
        hall.send("held")
    assert "(D411" in hall.waits("away")[0]["why"]
    (held,) = hall.waits("held")
    assert (held["why"], held["do"]) == (
        "paused: stocktaking",
        "Start the bus: esb run. Resume: esb resume target held",
    )
    assert "! target.away fails: D411 " in hall.call("status").stdout


def test_the_line_of_a_dead_letter_says_what_to_do(hall: Hall) -> None:
    with hall.running():
        name = hall.send("strict")
        block_until(lambda: bool(hall.json("held", "list", "--kind", "dead")["groups"]))
        (row,) = hall.json("messages", "show", name)["deliveries"]
        assert row["waits"]["why"].startswith("dead: ")
        assert f"esb held edit {name}.strict FILE" in row["waits"]["do"]


def test_messages_that_wait_for_others_are_listed_with_the_start_of_the_wait(hall: Hall) -> None:
    with hall.running():
        hall.accepted("both", '{"k": 1}')
        block_until(lambda: hall.json("status")["rounds"])
        (item,) = hall.json("waiting")["rounds"]
        output = f"gather of both has 1 group open since {item['oldest']}, messages in it: 1"
        assert output in hall.call("status").stdout
        assert output in hall.call("waiting").stdout
    assert output in hall.call("status").stdout, "of a stopped bus too"
