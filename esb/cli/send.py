"""`esb send`: sends a file into a route."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

import base64
from collections import Counter
from pathlib import Path
from typing import Any, BinaryIO, TypedDict

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, headers_option, json_option, parse_headers
from esb.cli.output import CommandError, print_response, print_with_next, require_known
from esb.cli.repair.export_edit import body_text
from esb.cli.terminal import print_line, print_lines, print_text
from esb.errors import EsbError, as_sentence
from esb.redaction import printable
lazy from esb.admin.messages.inject import Injected, inject_message
lazy from esb.admin.request_types import InjectRequest
lazy from esb.admin.serializers import BodyJson, body_json
lazy from esb.cli.authoring.test import run_in_memory
lazy from esb.cli.config_files import load_config
lazy from esb.config.model import Config
lazy from esb.config.specs.checks import TestSpec
lazy from esb.engine.store.outbox.facts import is_request
lazy from esb.testing.config_tests import MessageOutcome, dry_run_message

START_TIMEOUT_S = 15.0
"""How long to wait for a bus that is starting: `esb run &` and `esb send` may be typed in one line."""

_REFUSAL_CODES = ("M", "W481")
"""The beginnings of the codes with which a route refuses a message for its content."""
STATE_NAMES = frozendict({"unmatched": "parked"})
"""The displayed names of message states, where they differ from the stored ones."""
NO_RESPONSES = (
    "a dry run calls no other system, so the steps got no response. To try a response, write a [[test]] with answers"
)


class DryDelivery(TypedDict):
    """A delivery that a target would get, in the output of `esb send --dry`."""

    target: str
    values: dict[str, str]
    headers: dict[str, str]
    body: "BodyJson | None"


class DryHeld(TypedDict):
    """A message, part or delivery that would be held, in the output of `esb send --dry`."""

    part: int | None
    state: str
    reason: str


class DryRun(TypedDict):
    """The output of `esb send --dry`. `status` and `said` are the response that the sender would get."""

    status: int
    said: str
    state: str
    reason: str
    deliveries: list[DryDelivery]
    held: list[DryHeld]
    differences: list[str]


@click.command(epilog="Example: esb send orders sample.xml")
@click.argument("route")
@click.argument("body", type=click.File("rb"))
@headers_option
@click.option("--dry", is_flag=True, help="Only show what each target would get; nothing is stored or sent.")
@config_option
@json_option
def send(route: str, body: Any, headers: tuple[str, ...], dry: bool, file: Path | None, as_json: bool) -> None:
    """Send a file to a route of the running bus. Write - to read standard input. To see the result without a running
    bus and without sending anything, add --dry.

    The exit code is 1 if the message or a part of it is refused or held."""
    if dry:
        tried = _dry_run(file, route, body, parse_headers(headers))
        print_response(tried, as_json, _print_dry_run)
        raise SystemExit(0 if tried["status"] < 400 and not tried["held"] else 1)
    data = base64.b64encode(body.read()).decode()
    request = InjectRequest(
        route=route,
        body=data,
        headers=parse_headers(headers),
        name=click.format_filename(body.name, shorten=True),
        actor="",
    )
    try:
        response = call_api(file, inject_message, request, local=False, start_timeout=START_TIMEOUT_S)
    except CommandError as error:
        if isinstance(error.__cause__, EsbError) and error.__cause__.code.startswith(_REFUSAL_CODES):
            raise CommandError(f"{as_sentence(error.message)} The message was not stored", 1) from error
        raise
    print_with_next(response, as_json, _print_accepted)


def _print_accepted(response: Injected) -> None:
    print_line(f"{response['id']}{' (duplicate)' if response['duplicate'] else ''}")
    if response["reply"] is not None:
        body = response["reply"]["body"]
        print_line(f"response {response['reply']['status']}: {body.get('text', '') if body else ''}")


def dry_run_spec(config: Config, route: str, headers: dict[str, str], file_name: str) -> TestSpec:
    """A test that sends a file and expects nothing. Ends with 2 for an unknown route."""
    require_known("route", route, config.routes)
    given = {"header": headers, "source": {"name": file_name}}
    return TestSpec(name="dry", place=(), route=route, given=given, expect={})


def _dry_run(file: Path | None, route: str, body: BinaryIO, headers: dict[str, str]) -> DryRun:
    """The outcome of a message in a bus in memory, whose targets accept everything."""
    config, registry = load_config(file)
    spec = dry_run_spec(config, route, headers, click.format_filename(body.name, shorten=True))
    outcome = run_in_memory(dry_run_message(config, registry, spec, body.read()))
    message = None if outcome.journey is None else outcome.journey.message
    has_called = outcome.journey is not None and any(is_request(item.nr) for item in outcome.journey.deliveries)
    return {
        "status": outcome.status,
        "said": outcome.reply_body.decode("utf-8", "replace"),
        "state": "refused" if message is None else message.state,
        "reason": "" if message is None else message.reason,
        "deliveries": [
            {"target": name, "values": dict(got.values), "headers": dict(got.headers), "body": body_json(got.body)}
            for name, items in outcome.received.items()
            for got in items
        ],
        "held": _list_held(outcome),
        "differences": [*outcome.notices, NO_RESPONSES] if has_called else list(outcome.notices),
    }


def _list_held(outcome: MessageOutcome) -> list[DryHeld]:
    unsent = [item for item in outcome.deliveries if item.state in ("dead", "parked") and not is_request(item.nr)]
    return [
        *(DryHeld(part=item.part, state=item.state, reason=item.reason) for item in outcome.held),
        *(DryHeld(part=None, state=item.state, reason=f"{item.target}: {item.reason}") for item in unsent),
    ]


def _print_dry_run(response: DryRun) -> None:
    for item in response["deliveries"]:
        print_line(" ".join([f"-> {item['target']}", *(printable(text) for text in item["values"].values())]))
        print_text(body_text(item["body"]))
    print_lines(response["differences"], prefix="note: ", err=True)
    text = response["said"] if response["state"] == "refused" else response["reason"]
    print_line(" ".join(filter(None, ("=>", response["state"], printable(text)))))
    for held in response["held"]:
        if held["part"] is None and held["reason"] != response["reason"]:  # a group, or the message of a later route
            state = STATE_NAMES.get(held["state"], held["state"])
            print_line(f"=> then {state}: {printable(held['reason'])}")
    if parts := [item for item in response["held"] if item["part"] is not None]:
        states = Counter(STATE_NAMES.get(str(item["state"]), item["state"]) for item in parts)
        counts = ", ".join(f"{count} {'part' if count == 1 else 'parts'} {state}" for state, count in states.items())
        print_line(f"=> {counts}; the first reason is: {parts[0]['reason']}")
