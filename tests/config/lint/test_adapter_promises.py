"""Each shipped source and target has a row that says what `esb check` asks about duplicates and losses."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from support.small_configs import find_problems, registry

from esb.testing.plugin_checks.examples import Example

CODES = ("W302", "W850", "W855", "W954")
NO_ACK = {"ack": None, "nak": None}
NO_RECEIPTS = {"receipts": None}
NO_TABLE = {"sql": "postgresql://esb@localhost/shop", "table": None, "delete": None, "every": None, "listen": "orders"}
NO_STATE = {"poll": "GET https://api.example.org/orders", "state": None, "start": None}

Row = tuple[str, dict[str, Any], str]
"""A component, the changes to its example, and the codes of the findings."""
TARGETS: list[Row] = [
    ("amqp", {}, "W302"),
    ("any_of", {}, ""),  # its members are asked
    ("as2", {}, "W302"),
    ("counter", {}, ""),
    ("eventbridge", {}, "W302"),
    ("file", {}, ""),
    ("ftp", {}, ""),
    ("ftp", NO_RECEIPTS, "W850"),
    ("http", {}, ""),
    ("http", {"id_header": None}, "W302"),
    ("kafka", {}, "W302"),
    ("ldap", {}, ""),
    ("memory", {}, ""),
    ("mllp", {}, "W302"),
    ("mqtt", {}, "W302"),
    ("read_file", {}, ""),
    ("reconcile", {}, ""),
    ("run", {}, "W302"),
    ("s3", {}, "W302"),
    ("serial", {}, "W302"),
    ("serial", NO_ACK, "W302 W855"),
    ("sftp", {}, ""),
    ("sftp", NO_RECEIPTS, "W850"),
    ("smb", {}, ""),
    ("smb", NO_RECEIPTS, "W850"),
    ("smtp", {}, "W302"),
    ("soap", {}, ""),
    ("soap", {"id_header": None}, "W302"),
    ("sql", {}, ""),
    ("sql", {"id_column": None}, "W302"),
    ("sqs", {}, ""),
    ("sqs", {"id_header": None}, "W302"),
    ("stomp", {}, "W302"),
    ("tcp", {}, "W302"),
    ("tcp", NO_ACK, "W302 W855"),
    ("tcp", NO_ACK | {"answer": True}, "W302"),
    ("tcp", NO_ACK | {"frame": "astm"}, "W302"),
]
CONFIRMING_SOURCES = (
    "amqp", "as2", "eventbridge", "file", "ftp", "http", "imap", "kafka", "memory", "mllp", "mqtt", "poll", "s3", "sftp",
    "smb", "smtp", "soap", "sql", "sqs", "stomp", "tcp", "timer", "topic",
)  # fmt: skip
SOURCES: list[Row] = [
    *((name, {}, "") for name in CONFIRMING_SOURCES),
    ("poll", NO_STATE, "W954"),
    ("serial", {}, "W855"),
    ("serial", {"frame": "astm"}, ""),
    ("sql", NO_TABLE, "W855"),
    ("tcp", NO_ACK, "W855"),
    ("tcp", NO_ACK | {"reply": "from:sink"}, ""),
]
ROWS = [(kind, *row) for kind, rows in (("source", SOURCES), ("target", TARGETS)) for row in rows]


def codes_of(example: Example, folder: Path, place: str) -> str:
    example.load(folder, registry())
    problems = find_problems(folder / "routes.toml", registry())
    return " ".join(sorted(item.code for item in problems if item.code in CODES and item.place.startswith(place)))


def test_each_source_and_target_has_a_row() -> None:
    shipped = {(kind, name) for kind, name in registry().components if kind in ("source", "target")}
    assert {(kind, name) for kind, name, _, _ in ROWS} == shipped


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name", "options", "codes"), ROWS)
def test_what_may_be_doubled_or_lost_is_asked_for(
    kind: str, name: str, options: dict[str, Any], codes: str, tmp_path: Path
) -> None:
    example = Example(registry().components[kind, name]).change(options)
    sections = [f"target.{key}" for key, value in example.document["target"].items() if value is example.options]
    place = sections[0] if sections else "route."
    if name == "any_of":
        example.change({}, {"target": {member: {"memory": member} for member in example.options["any_of"]}})
    assert codes_of(example, tmp_path / "asked", place) == codes
    if codes:
        answers = {"may_lose": True} if "W855" in codes else {}
        answers |= {"safe_to_repeat": False} if kind == "target" else {"once": "{raw}"} if "W954" in codes else {}
        assert codes_of(example.change(answers), tmp_path / "answered", place) == ""
