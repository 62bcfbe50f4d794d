"""A pause survives a restart, ends at its time, and is shown to senders and operators."""

import time
import urllib.error
import urllib.request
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
name = "pauses"
http = "127.0.0.1:{port}"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{{message.id}}"
[route.orders]
from = {{ http = "POST /orders" }}
to = ["out", "route:copies"]
{more}
[route.copies]
from = {{ route = true }}
to = ["out"]
"""


class Shop(CommandBus):
    """A bus whose only http route may be paused in the configuration."""

    def __init__(self, folder: Path, more: str = "") -> None:
        self.port = free_port()
        super().__init__(folder, CONFIG.format(port=self.port, more=more))

    def sent(self) -> tuple[int, str | None]:
        """The status of a POST, and its Retry-After."""
        asked = urllib.request.Request(f"http://127.0.0.1:{self.port}/orders", b"x", method="POST")
        try:
            with urllib.request.urlopen(asked, timeout=60) as answer:
                return answer.status, None
        except urllib.error.HTTPError as refused:
            with refused:
                return refused.code, refused.headers["Retry-After"]

    def state(self, kind: str, name: str) -> Any:
        return next(item for item in self.json("status")[f"{kind}s"] if item["name"] == name)["paused"]


def soon(seconds: float) -> str:
    return datetime.fromtimestamp(time.time() + seconds, UTC).isoformat()


def is_refused_within(shop: Shop, seconds: float) -> bool:
    end = time.monotonic() + seconds
    return block_until(lambda: "refused" if shop.sent()[0] == 503 else time.monotonic() > end) == "refused"


def test_a_paused_route_stays_paused_over_a_restart_and_answers_503(tmp_path: Path) -> None:
    shop = Shop(tmp_path)
    with shop.running():
        assert shop.sent()[0] == 202
        assert shop.call("pause", "route", "orders", "--reason", "wrong map").exit_code == 0
        block_until(lambda: shop.sent()[0] == 503)
    assert shop.state("route", "orders") == "wrong map"
    with shop.running():
        status, again = shop.sent()
        assert (status, again is not None) == (503, True)
        assert shop.state("route", "orders") == "wrong map"
        assert shop.call("resume", "route", "orders").exit_code == 0
        block_until(lambda: shop.sent()[0] == 202)
        assert shop.state("route", "orders") == ""
    with shop.running():
        assert shop.sent()[0] == 202


def test_a_route_paused_until_a_time_goes_on_by_itself_also_when_that_passed_while_the_bus_was_down(
    tmp_path: Path,
) -> None:
    shop = Shop(tmp_path)
    with shop.running():
        for seconds in (1.5, 6, 24):  # a slow machine is too late for a short pause
            assert shop.call("pause", "route", "orders", "--reason", "short", "--until", soon(seconds)).exit_code == 0
            if is_refused_within(shop, seconds):
                break
        else:
            raise AssertionError("no pause refused a message")
        block_until(lambda: shop.sent()[0] == 202)
        assert shop.state("route", "orders") == ""
        end = soon(0.5)
        assert shop.call("pause", "route", "orders", "--reason", "short", "--until", end).exit_code == 0
    block_until(lambda: datetime.now(UTC) > datetime.fromisoformat(end))
    with shop.running():
        block_until(lambda: shop.sent()[0] == 202)


def test_a_target_paused_until_a_time_is_shown_as_paused_no_longer(tmp_path: Path) -> None:
    shop = Shop(tmp_path)
    with shop.running():
        assert shop.call("pause", "target", "out", "--reason", "short", "--until", soon(1)).exit_code == 0
        assert shop.sent()[0] == 202
        block_until(lambda: len(list(tmp_path.glob("out/[!.]*"))) == 2)
        block_until(lambda: shop.state("target", "out") == "")
    assert shop.state("target", "out") == ""


def test_a_route_paused_in_the_configuration_answers_503_until_an_operator_resumes_it(tmp_path: Path) -> None:
    shop = Shop(tmp_path, 'paused = "not yet"')
    with shop.running():
        block_until(lambda: shop.sent()[0] == 503)
        assert shop.state("route", "orders") == "not yet"
        assert shop.call("resume", "route", "orders").exit_code == 0
        block_until(lambda: shop.sent()[0] == 202)
        assert shop.state("route", "orders") == ""


def test_a_part_that_is_off_is_not_resumed_and_a_route_without_a_source_is_not_paused(tmp_path: Path) -> None:
    shop = Shop(tmp_path, 'off = "closed for good"')
    with shop.running():
        block_until(lambda: shop.sent()[0] == 503)
        output = shop.call("resume", "route", "orders")
        assert output.exit_code != 0
        assert "off in the configuration (closed for good)" in output.output
        assert shop.sent()[0] == 503
        output = shop.call("pause", "route", "copies", "--reason", "x")
        assert output.exit_code != 0
        assert "has no source" in output.output
