"""Runs a week with the esb of this process. Senders use the real sources, and the operator types commands.

Only the start uses inner names of esb, which each compared release must have."""

import json
import logging
import os
import re
import signal
import socket
import tempfile
import time
from collections.abc import Sequence
from contextlib import chdir, closing, nullcontext
from http.client import HTTPConnection
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from unittest.mock import patch

import click
from click.testing import CliRunner
from support.operation.events import Week, draw_turns
from support.operation.jobs import BUS_PORT, JOBS, KNOWN_ZIP, Job, Row, config_text
from support.operation.machine import Machine, socket_of
from support.operation.partners import Api, Chat, Database, Folder

from esb.cli import esb, run
from esb.cli.run import _run_bus

STATES_OF_KIND = {"dead": ("dead",), "parked": ("parked", "unmatched"), "quarantine": ("quarantined",)}
DAY_S = 86400.0
ROUNDS, ROUND_S, WORK_S = 3, 400.0, 0.3
"""After each turn the time jumps so often, each time past all retries, and the bus works."""
XML_PACKAGE = "esb.message.xml" if find_spec("esb.message.xml") else "esb.message"
"""Releases before 0.9 have no folder for XML."""

Facts = dict[str, list[str]]


def run_week(job: str, seed: int) -> list[Facts]:
    """The facts after each turn."""
    week = Week(job, seed)
    with (
        tempfile.TemporaryDirectory() as folder,
        chdir(folder),
        patch.object(logging.getLogger(), "handlers", [logging.NullHandler()]),
        patch("esb.plugin.watchdog.Watchdog.watching", nullcontext),  # these two need real threads
        patch(f"{XML_PACKAGE}.xml_threads.prepare_lxml"),
        closing(Machine()) as machine,
        closing(Site(machine, JOBS[week.job])) as site,
    ):
        facts = []
        for turn in draw_turns(week):
            for event in turn.events:
                getattr(site, event.action)(*event.arguments)
            site.wait()
            facts.append(site.observe())
        return facts


class Site:
    def __init__(self, machine: Machine, job: Job) -> None:
        self._machine, self._job = machine, job
        self._api, self._chat, self._database = Api(machine), Chat(machine), Database()
        self._receiver: Any = {"api": self._api, "database": self._database, "folder": Folder()}[job.receiver]
        self._answers: list[str] = []
        self._held: dict[str, list[Any]] = {}
        self._files_sent = 0
        for name in ("in", "lookups"):
            Path(name).mkdir()
        Path("routes.toml").write_text(config_text(job))
        _write_lookup([KNOWN_ZIP])
        self._start()

    def _start(self) -> None:
        select_config = getattr(run, "select_config", None) or run._select_config  # its name in 1.0
        config, registry, notice = select_config(Path("routes.toml").absolute(), False)
        module = "esb.cli.service_manager"  # since 1.0
        managers = [import_module(module).ServiceManager()] if find_spec(module) else []
        self._bus = self._machine.create_task(_run_bus(config, registry, None, lambda same: same, notice, *managers))
        self._machine.run_for(WORK_S)
        assert not self._bus.done(), self._bus.result()

    def _stop(self) -> None:
        signal.raise_signal(signal.SIGTERM)
        self._machine.run_until_complete(self._bus)

    def close(self) -> None:
        self._stop()
        self._api.close()
        self._chat.close()

    def wait(self) -> None:
        """Each round begins at a fixed time, so that a slower command does not shift the rest of the week."""
        for _ in range(ROUNDS):
            self._skip_to_next(ROUND_S)
            self._machine.run_for(WORK_S)

    def _skip_to_next(self, period_s: float) -> None:
        self._machine.skip(period_s - self._machine.time() % period_s)

    # Traffic and faults

    def night(self) -> None:
        self._skip_to_next(DAY_S)

    def send(self, rows: Sequence[Row]) -> None:
        match self._job.sender:
            case "table":
                self._database.set_stock(rows)
            case "list":
                self._files_sent += 1
                _write_csv(Path(f"in/list{self._files_sent:02}.csv"), [Row._fields, *rows])
            case format:
                for row in rows:
                    status, _ = _request(socket_of(BUS_PORT), "/in", _encode(row, format), f"application/{format}")
                    self._answers.append(f"caller of {row.sku} gets {status}")
                    self._machine.run_for(WORK_S)

    def go_down(self) -> None:
        self._receiver.go_down()

    def refuse(self, sku: str) -> None:
        self._receiver.refuse(sku)

    def answer(self, status: int, word: str) -> None:
        self._receiver.answer(status, word)

    def end_faults(self) -> None:
        self._receiver.end_faults()
        self._operate("resume target", "shop")

    # Repairs

    def release(self) -> None:
        for kind, items in self._held.items():
            self._repair(kind, "release", *(item["id"] for item in items))

    def discard(self) -> None:
        for kind, items in self._held.items():
            self._repair(kind, "discard", *(item["id"] for item in items), "--reason", "settled by phone")

    def edit(self) -> None:
        for item in self._held.get("quarantine", ()):
            if "many" in (body := _body(item)):
                Path("edited").write_text(body.replace("many", "7"))
                self._repair("quarantine", "edit", item["id"], "edited", "--reason", "asked the sender")
                self._repair("quarantine", "release", item["id"])

    def complete_lookup(self) -> None:
        today = int(self._machine.time() // DAY_S)
        _write_lookup([KNOWN_ZIP, *(f"NEW{day}" for day in range(today + 1))])
        self.restart()  # `esb apply` would start a process
        self.release()

    def restart(self) -> None:
        self._stop()
        self._start()

    def clear_bad_folder(self) -> None:
        for file in Path("in/bad").glob("*"):
            file.unlink()

    def _repair(self, kind: str, verb: str, *arguments: str) -> None:
        self._record(f"{kind} {verb}", *_type(_held_command(kind), verb, *arguments))

    def _operate(self, command: str, *arguments: str) -> None:
        self._record(command, *_type(*command.split(), *arguments))

    def _record(self, command: str, code: int, output: Any) -> None:
        counts = [f", {name} {output[name]}" for name in ("released", "discarded") if name in output]
        self._answers.append(f"{command} ends with {code}{''.join(counts)}")
        self._machine.run_for(WORK_S)

    # What the partners and the operator see

    def observe(self) -> Facts:
        """The facts have no ids, times or wording, which may change."""
        code, status = _type("status", "--fail-if-any")
        counted = [
            kind for kind in STATES_OF_KIND if any(item.get(kind) for item in (*status["targets"], *status["held"]))
        ]
        self._held = {kind: _list_held(kind) for kind in counted}
        _, metrics = _request("var/admin.sock", "/metrics")
        answers, self._answers = self._answers, []
        facts = {
            "got": self._receiver.list_got(),
            "held": [f"{kind} {_body(item)}" for kind, items in self._held.items() for item in items],
            "files": [str(file) for file in Path("in").glob("**/[!.]*.csv")],
            "answers": answers,
            "problems": [f"status ends with {code}", *re.findall(r'(?m)^esb_problem{component="(.*)"} 1', metrics)],
            "alerts": self._chat.take_new(),
        }
        return {aspect: sorted(found) for aspect, found in facts.items()}


def _held_command(kind: str) -> str:
    """Version 0.5 has a command for each kind, and no `esb held`."""
    return "held" if "held" in esb.list_commands(click.Context(esb)) else kind


def _list_held(kind: str) -> list[Any]:
    _, shown = _type(_held_command(kind), "show", "--all", "--body", "--limit", "1000")
    return sorted((item for item in shown["letters"] if item["state"] in STATES_OF_KIND[kind]), key=_body)


def _type(*words: str) -> tuple[int, Any]:
    """The exit code of a command, and its JSON."""
    result = CliRunner().invoke(esb, [*words, "--json"], prog_name="esb", catch_exceptions=False)
    assert result.exit_code in (0, 1), f"{words}: {result.output}"
    return result.exit_code, json.loads(result.stdout or "{}")


def _request(address: str, path: str, body: bytes | None = None, media_type: str = "") -> tuple[int, str]:
    with closing(HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(address)
        connection.request("POST" if body else "GET", path, body, {"Content-Type": media_type} if body else {})
        response = connection.getresponse()
        return response.status, response.read().decode()


def _body(item: Any) -> str:
    return (item["edited"] or item["original"])["text"]


def _encode(row: Row, format: str) -> bytes:
    fields = [(name, value) for name, value in row._asdict().items() if value]
    if format == "xml":
        return f"<order>{''.join(f'<{name}>{value}</{name}>' for name, value in fields)}</order>".encode()
    return ("{" + ",".join(f'"{name}":"{value}"' for name, value in fields) + "}").encode()


def _write_lookup(zips: Sequence[str]) -> None:
    _write_csv(Path("lookups/depots.csv"), [("zip", "depot"), *((code, "Bonn") for code in zips)])


def _write_csv(file: Path, rows: Sequence[Sequence[str]]) -> None:
    file.write_text("".join(",".join(row) + "\n" for row in rows), encoding="utf-8")
    os.utime(file, (time.time(), time.time()))
