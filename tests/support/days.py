"""Evaluates expressions, and runs small configurations, on a bus in Berlin."""

import json
from datetime import datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from support.dry_runs import HEAD, run_command

from esb.expressions import Environment, ExpressionFinding, ExpressionProblems
from esb.message.message import Headers, Message, MessageScope

BERLIN = ZoneInfo("Europe/Berlin")
ACCEPTED = datetime.fromisoformat("2026-10-20T22:30:00+00:00")


def environment_in(zone: ZoneInfo = BERLIN) -> Environment:
    return Environment(zone=zone)


def scope_of(body: Any, zone: ZoneInfo = BERLIN) -> MessageScope:
    return MessageScope(
        Message(uid="1", route="a", accepted_at=ACCEPTED.timestamp(), body=body, raw=b"", headers=Headers()), {}, zone
    )


def result(text: str, body: Any = None, zone: ZoneInfo = BERLIN) -> Any:
    return environment_in(zone).compile(text).evaluate(scope_of(body, zone))


def findings(text: str, zone: ZoneInfo = BERLIN) -> tuple[ExpressionFinding, ...]:
    try:
        return environment_in(zone).compile(text).warnings
    except ExpressionProblems as problems:
        return problems.findings


def configure(folder: Path, steps: str, more: str = "") -> str:
    """Writes a configuration with one route, and returns the output of `esb check`."""
    route = f'[route.a]\nfrom = {{ memory = "in" }}\nto = ["out"]\ndo = [{{ read = "json" }}, {steps}]\n'
    (folder / "routes.toml").write_text(HEAD + route + more)
    return run_command("check", "-f", str(folder / "routes.toml"))[1]


def delivered(folder: Path, body: Any) -> str:
    """The text that the route of `configure` delivers."""
    (folder / "in.json").write_text(json.dumps(body))
    _, output = run_command("send", "a", str(folder / "in.json"), "--dry", "--json", "-f", str(folder / "routes.toml"))
    deliveries = json.loads(output)["deliveries"]
    assert deliveries, output
    return str(deliveries[0]["body"]["text"])
