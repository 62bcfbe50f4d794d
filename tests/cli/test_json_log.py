"""A line of the JSON log names what it is about, and the shipped configurations of syslog-ng send it on unchanged."""

import json
import logging
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.otlp_receiver import Request, receiving
from support.paths import ROOT
from support.waiting import block_until

from esb import Rejected
from esb.admin.store import message_queries
from esb.cli.logging_setup import JsonFormatter
from esb.testing.harness import open_harness

DEPLOY = ROOT / "deploy" / "logs"
SYSLOG_NG = "/usr/sbin/syslog-ng"
TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { log = "order {body.id}" }]
to = ["erp"]
"""


def line(text: str, *arguments: object, **extra: str) -> str:
    record = logging.getLogger("esb").makeRecord("esb.test", logging.WARNING, "", 0, text, arguments, None, extra=extra)
    return JsonFormatter("plant").format(record)


async def test_the_lines_about_a_message_have_its_route_target_id_and_codes(caplog: pytest.LogCaptureFixture):
    caplog.set_level(logging.INFO, "esb")
    async with open_harness(CONFIG) as bus:
        bus.targets["erp"].answer(Rejected("no such customer", code="D422"))
        sent = await bus.send("orders", '{"id": 7}', headers={"traceparent": f"00-{TRACE}-00f067aa0ba902b7-01"})
        await bus.settled()
        bus.bus.services.health("route.orders.1", "down", "no folder")
    lines = {item["event.code"]: item for item in map(json.loads, map(JsonFormatter().format, caplog.records))}
    message = {"esb.route": "orders", "esb.message_id": sent.id, "trace.id": TRACE}
    delivery = {"esb.target": "erp", "esb.delivery_id": f"{sent.id}.erp", "error.code": "D422"}
    assert lines["step.log"].items() >= {**message, "message": "order 7"}.items()
    assert lines["delivery.dead"].items() >= {**message, **delivery}.items()
    assert lines["health.down"]["esb.route"] == "orders"


async def test_quarantined_rows_have_lines_without_their_values(caplog: pytest.LogCaptureFixture):
    steps = '[{ read = "csv" }, { split = "body" }, { set = { "body.n" = "int(body.n)" } }, { write = "json" }]'
    async with open_harness(re.sub(r"do = .*", f"do = {steps}", CONFIG)) as bus:
        await bus.send("orders", "n\n1\n" + "Huber\n" * 12)
        await bus.settled()
        bad = {item.uid for item in await bus.bus.store.query(message_queries.messages, state="quarantined")}
    lines = [json.loads(JsonFormatter().format(item)) for item in caplog.records]
    *named, rest = [item for item in lines if item["event.code"] == "message.quarantined"]
    assert (len(bad), len({item["esb.message_id"] for item in named} & bad)) == (12, 10)
    assert (rest["esb.route"], rest["message"].startswith("2 more rows")) == ("orders", True)
    assert "Huber" not in str(lines)


async def test_a_pause_and_its_end_have_lines_with_the_person(caplog: pytest.LogCaptureFixture):
    caplog.set_level(logging.INFO, "esb")
    async with open_harness(CONFIG) as bus:
        await bus.bus.pauses.pause("target", "erp", "stocktaking", by="paula")
        await bus.bus.pauses.pause("route", "orders", "moving")
        await bus.bus.pauses.resume("target", "erp", by="otto")
    lines = [json.loads(JsonFormatter().format(item)) for item in caplog.records]
    assert [
        (item["event.code"], item.get("esb.target") or item["esb.route"], item["message"])
        for item in lines
        if item["event.code"].startswith("operator.")
    ] == [
        ("operator.paused", "erp", "target erp is paused by paula: stocktaking"),
        ("operator.paused", "orders", "route orders is paused by an operator: moving"),
        ("operator.resumed", "erp", "target erp is resumed by otto"),
    ]


def test_a_line_keeps_its_earlier_fields_and_takes_its_subjects_from_its_format():
    found = json.loads(line("100%% of %d for target %s, route %s: %s", 3, "erp", "orders", Rejected("no", code="D422")))
    assert list(found)[:5] == ["@timestamp", "log.level", "log.logger", "message", "process.pid"]
    expected = {"esb.target": "erp", "esb.route": "orders", "error.code": "D422", "service.name": "plant"}
    assert found.items() >= expected.items()


def test_lines_of_one_kind_have_one_event_code():
    first, second, other = (json.loads(item)["event.code"] for item in (line("a %s", 1), line("a %s", 2), line("b")))
    assert first == second != other


@pytest.mark.parametrize("parts", [("%s waits", "target.csv"), ("%s", "route x"), ("route %s of a log step",)], ids=str)
def test_the_text_of_a_sender_makes_no_field(parts: tuple[str, ...]):
    assert not [name for name in json.loads(line(*parts)) if name.startswith("esb.")]


LINES = [line("target %s fails: %s", "erp", text) for text in ("refused", 'Müller "${HOST}" `x` \\ \n', "x" * 20_000)]


def documents(kind: str, request: Request) -> list[dict[str, Any]]:
    """The events in a request, by the format of its system."""
    if kind == "datadog":
        return list(json.loads(request.body))
    items = [json.loads(text) for text in request.body.splitlines()]
    if kind == "splunk":
        assert all(item["time"] > 0 and item["host"] and item["sourcetype"] == "_json" for item in items)
        return [item["event"] for item in items]
    assert request.body.endswith(b"\n")
    assert items[::2] == [{"create": {}}] * (len(items) // 2)
    return items[1::2]


@pytest.fixture
def syslog_input(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "esb.log").write_text("".join(f"{text}\n" for text in ["a line of text", *LINES]))
    yield tmp_path / "esb.log"


@pytest.mark.parametrize(
    ("kind", "path", "login", "added"),
    [
        ("elastic", "/logs-esb.log-default/_bulk", {"authorization": "ApiKey API-KEY"}, {}),
        ("datadog", "/api/v2/logs", {"dd-api-key": "API-KEY"}, {"service": "plant", "status": "warning"}),
        ("splunk", "/services/collector/event", {"authorization": "Splunk HEC-TOKEN"}, {}),
    ],
)
def test_syslog_ng_ships_each_line_also_after_a_failure(syslog_input: Path, kind: str, path: str, login, added):
    folder = syslog_input.parent
    with receiving() as receiver:
        shipped, count = re.subn(r'"https://[^"]+"', f'"{receiver.url}"', (DEPLOY / f"{kind}.conf").read_text())
        assert count == 1
        (folder / "conf").write_text(
            "@version: current\noptions { time-reopen(1); use-dns(no); dns-cache(no); };\n"
            f'source s_src {{ file("{syslog_input}" flags(no-parse) program-override("esb")); }};\n{shipped}'
        )
        receiver.status = 503
        files = [f"--{name}={folder / name}" for name in ("persist-file", "pidfile", "control")]
        with subprocess.Popen(
            [str(SYSLOG_NG), "-F", "--no-caps", "-f", folder / "conf", *files], cwd=folder
        ) as shipper:

            def events() -> list[dict[str, Any]]:
                assert shipper.poll() is None
                return [item for request in list(receiver.requests) for item in documents(kind, request)]

            try:
                block_until(lambda: bool(events() or receiver.refused))
                receiver.status = 200
                block_until(lambda: len(events()) >= len(LINES))
                found = events()
            finally:
                shipper.kill()
    for event, text in zip(found, LINES, strict=True):
        assert event.items() >= {**json.loads(text), **added}.items()
    assert receiver.requests[0].path == path
    assert receiver.requests[0].headers.items() >= login.items()
