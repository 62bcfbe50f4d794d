"""No command, page, admin route, log line or metric shows a hidden value. The commands and the routes are those of the
product: a new one is read too, or fails here until it has its arguments."""

import asyncio
import base64
import json
import logging
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import aiohttp
import click
import pytest
from click.testing import CliRunner
from support.marked_bus import PAYLOAD, PROTECTED, marked, marked_bus, marks_in
from support.ports import free_port
from support.users import bearer

from esb.admin.api.http_api import AdminApi, serve_api
from esb.admin.endpoints import list_endpoints
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.recent_log import RecentLog
from esb.cli import esb
from esb.cli.logging_setup import JsonFormatter, TextFormatter
from esb.config.locations import save_last_good
from esb.engine.bus import Bus

WITHOUT_MESSAGES = {
    "run", "workbench", "mock", "init", "new", "plugin", "library", "schemas", "key", "user", "docs", "contracts", "restore",
    "help", "page", "consent",
}  # fmt: skip
"""Commands that neither read the store nor ask a bus for messages. The log of `run` is read through its formatters."""
OWN_FILE = {"eval", "convert"}
"""Commands that print a file which the person has given."""
KINDS = ("dead", "parked", "quarantine", "held")
WITH_BODIES = re.compile(
    r"^ada: GET .*/(messages/|explain/|trace/|held/\w+/(show|preview|replay))|^esb held (show|export)"
)
"""The requests of an admin that show a body."""
LAST = ("release", "replay", "waive", "discard", "reset", "pause", "drain")
"""Requests that take items away from the others, in their order."""
WORDS = {
    "apply": "0000", "approve": "0000", "catalog": "site", "send": "python visit.json", "record": "takes -o recorded",
    "top": "--once", "tail": "--count 1", "alerts test": "none", "quality agree": "json", "messages search": "no",
    "messages replay": "--route json --target takes --diff", "waiting replay": "busy", "sources reset": "rows",
    "sources run": "rows",
    "topics replay": "none --from 1h", "counters set": "none 1 --why test", "counters confirm": "--why test",
    "acks close": "none --why test", "replays show": "none", "replays stop": "none", "pause": "target busy --why test",
    "resume": "target busy", "nodes forget": "none", "backup": "copy", "evidence": "none proof",
    **{f"subject {verb}": "who=none" for verb in ("find", "export", "erase")},
    "subject hold": "--route json --name case --why test", "subject release": "case --why test",
    "tables download": "route.json rows.csv", "tables upload": "route.json visit.json", "tables edit": "route.json a=b",
    **{f"tables {verb}": "route.json" for verb in ("show", "missing", "history")},
    **{f"tables {verb}": "route.json none" for verb in ("undo", "update", "replay")},
    **{f"tables {verb}": "route.json" for verb in ("restore", "accept")},
    **{f"tables {verb}": "none" for verb in ("review", "approve", "discard", "merge")},
    **{f"tables {verb}": "none --why test" for verb in ("apply", "reject")},
}  # fmt: skip
HELD_WORDS = {
    "show": "--all --body", "export": "--all --json", "edit": "none visit.json", "replay": "--all --diff",
    "release": "--all", "discard": "--all --why test", "waive": "--all --rule none --why test",
}  # fmt: skip


def rank(request: object) -> int:
    return max((at + 1 for at, word in enumerate(LAST) if re.search(rf"\b{word}\b", str(request))), default=0)


def all_commands(command: click.Command = esb, path: Sequence[str] = ()) -> Iterator[tuple[str, click.Command]]:
    if path and (not isinstance(command, click.Group) or command.invoke_without_command):
        yield " ".join(path), command
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        if path or name not in WITHOUT_MESSAGES | OWN_FILE:
            yield from all_commands(command.get_command(context, name), (*path, name))


def command_lines(ids: Sequence[str]) -> Iterator[str]:
    """A command that takes the id of a message gets two: the admin routes behind it are read for all."""
    for name, command in all_commands():
        group, _, verb = name.partition(" ")
        required = [item.name for item in command.params if isinstance(item, click.Argument) and item.required]
        if name in WORDS or (group in KINDS and verb in HELD_WORDS):
            yield f"{name} {WORDS.get(name) or HELD_WORDS[verb]}"
        elif required == ["name"]:
            flags = " ".join(item.opts[0] for item in command.params if item.opts[0] in ("--body", "--steps"))
            yield from (f"{name} {uid} {flags}" for uid in ids[-2:])
        else:
            yield f"{name} busy" if required == ["target"] else name
    yield "status --html"


def run_commands(lines: Sequence[str]) -> dict[str, str]:
    results = {line: CliRunner().invoke(esb, line.split(), prog_name="esb") for line in lines}
    for line, result in results.items():
        assert "Usage:" not in result.output, f"{line} needs arguments in WORDS: {result.output}"
        assert isinstance(result.exception, SystemExit | None), f"{line}: {result.exception!r}"
    return {f"esb {line}": result.output for line, result in results.items()}


def all_requests(bus: Bus, ids: Sequence[str], held: Sequence[str]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Method, path and parameters of requests to each route of the application."""
    pasted = base64.b64encode(json.dumps({"patient": marked("pasted")}).encode()).decode()
    values = {
        "body": pasted, "route": "python", "target": "busy", "table": bus.config.hash, "ids": [*held], "given": {},
        "expect": {}, "deliveries": [], "place": str(bus.config.folder / "other"), "scope": "target",
    }  # fmt: skip
    endpoints = {(item.method, item.path): item for item in list_endpoints()}
    for route in AdminApi(bus, Metrics()).build_application().router.routes():
        path = route.resource.canonical
        choices = {"kind": KINDS, "scope": ["target"], "table": [bus.config.hash], "id": ids}
        choices["name"] = ["json"] if "route" in path else ["refuses", "busy", "faulty", "ward"]
        if "/item/" in path:
            choices |= {"kind": ["dead"], "id": held}
        if route.method == "POST":
            choices = {name: found[:1] for name, found in choices.items()}
        fields: dict[str, Any] = {"body": "1", "steps": "1", "answers": "1", "q": "no"} if route.method == "GET" else {}
        for item in endpoints[route.method, path].parameters if (route.method, path) in endpoints else ():
            if item.required and item.place != "path":
                fields[item.name] = values.get(item.name, "json" if "route" in path else "busy")
        names = re.findall(r"\{(\w+)\}", path) if route.method != "HEAD" else ["none"]
        for chosen in product(*(choices.get(name, ()) for name in names)):
            yield route.method, path.format_map(dict(zip(names, chosen, strict=True))), fields


async def read_routes(
    client: aiohttp.ClientSession, requests: Sequence[tuple[str, str, Any]], user: str
) -> dict[str, str]:
    texts = {}
    for method, path, fields in requests:
        content = {"params" if method == "GET" else "json": fields}
        async with client.request(method, path, headers=bearer(user), **content) as response:
            assert response.status != 500, path
            texts[f"{user}: {method} {path}"] = await response.text(errors="replace")
    return texts


def is_about(request: tuple[str, str, Any], ids: Collection[str]) -> bool:
    return any(uid in request[1] for uid in ids)


def written_files(folder: Path) -> Mapping[str, str]:
    return {str(path): path.read_text(errors="replace") for path in folder.rglob("*") if path.is_file()}


@pytest.fixture
def recent_log() -> Iterator[None]:
    logging.getLogger().addHandler(handler := RecentLog())
    yield
    logging.getLogger().removeHandler(handler)


@pytest.mark.slow
@pytest.mark.usefixtures("recent_log")
async def test_no_command_route_page_log_line_or_metric_has_a_marked_value(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO, "esb")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "visit.json").write_text(json.dumps({"patient": marked("sent")}))
    port = free_port()
    async with (
        marked_bus(tmp_path, port) as (bus, ids),
        serve_api(bus.bus, Metrics()),
        aiohttp.ClientSession(f"http://127.0.0.1:{port}") as client,
    ):
        save_last_good(bus.bus.config)  # as `esb run` does; else each command loads the whole configuration
        held = [item.id for item in bus.targets["refuses"].received]
        requests = sorted(all_requests(bus.bus, ids, held), key=lambda request: rank(request[1]))
        lines = sorted(command_lines(ids), key=rank)
        others = set(ids) - {item.id[:36] for item in bus.targets["ward"].received}
        reads = [request for request in requests if request[0] == "GET"]
        shown = await read_routes(client, reads, "ada")
        shown |= await read_routes(client, [request for request in reads if not is_about(request, others)], "vera")
        clear = await asyncio.to_thread(run_commands, ["held show --kind dead --all --body --unmask --why test"])
        shown |= await asyncio.to_thread(run_commands, lines)
        shown |= await read_routes(client, [request for request in requests if request not in reads], "ada")
    shown |= {**written_files(tmp_path / "site"), **written_files(tmp_path / "recorded")}
    for record, formatter in product(caplog.records, (TextFormatter(), JsonFormatter())):
        shown[f"log: {record.msg}"] = shown.get(f"log: {record.msg}", "") + formatter.format(record)

    assert {place: marks for place, text in shown.items() if (marks := marks_in(text))} == {}
    assert [place for place, text in shown.items() if place.startswith("vera") and PAYLOAD in text] == []
    assert [place for place, text in shown.items() if PROTECTED in text and not WITH_BODIES.search(place)] == []
    assert PAYLOAD in shown["ada: GET /held/dead"]
    assert "the first row" in shown["esb sources reset rows"]
    assert {"Qzlarge7", "Qzpart7", "Qzpacked7", "Qzcell7"} <= marks_in(*clear.values())
    for place in ("esb held list", "esb sources", "esb waiting", "ada: GET /log", "ada: GET /ui/held/dead"):
        assert "hidden:" in shown[place], place
    assert "esb_duplicates_total" in shown["ada: GET /metrics"]
    assert len(held) >= 8
