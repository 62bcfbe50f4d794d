"""`esb explain --output`: shows only the bodies that one target would get."""

import sys
from collections.abc import Sequence

from esb.admin.plain_values import BodyJson
from esb.admin.serializers import body_json
from esb.cli.authoring.test import run_in_memory
from esb.cli.output import require_known
from esb.cli.send import STATE_NAMES
from esb.cli.terminal import print_json, print_line, print_lines, print_text
from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.specs.checks import TestSpec
from esb.dry_run.explain import example_message, find_failed_items
from esb.dry_run.replan import open_watched_replanner
from esb.dry_run.result_format import find_result_format
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.request_builders import RequestBuilders
from esb.errors import counted
from esb.message.bodies.comparison import DocumentFormat
from esb.message.bodies.readable import indent_document, readable_document
from esb.message.built_request import other_fields, shown_body
from esb.plugin.registry import Registry
from esb.testing.config_tests import MessageOutcome, dry_run_message
from esb.testing.config_tests.expectations import count_delivered
from esb.testing.config_tests.received_requests import request_of
from esb.testing.config_tests.run_one import given_headers
from esb.testing.harness import Received

MAX_FAILURES = 20
"""Failed parts that are listed."""


class BodyWithFields(BodyJson):
    """A body with the other fields of its request."""

    fields: dict[str, str]


def print_target_output(
    config: Config, registry: Registry, spec: TestSpec, body: bytes, target: str, *, as_json: bool
) -> int:
    """Runs a message in memory, and prints the bodies that one target would get.

    The bodies go to standard output, and all else to standard error. Returns the exit code: 1 if the message or a part
    of it fails, or if the target gets nothing.
    """
    require_known("target", target, config.targets)
    outcome = run_in_memory(dry_run_message(config, registry, spec, body))
    received = outcome.received.get(target, ())
    services = BusServices(config, registry, SystemClock())
    run_in_memory(_print_requests(services, spec.route, target, received, as_json=as_json))
    if failures := _list_failures(outcome):
        run_in_memory(_print_failures(config, registry, spec, body, failures))
    elif not received:
        print_line(f"{target} gets nothing: {_describe_other_way(outcome)}", err=True)
    return 1 if failures or not received else 0


async def _print_requests(
    services: BusServices, route: str, target: str, received: Sequence[Received], *, as_json: bool
) -> None:
    builders = RequestBuilders(services)
    views: list[BodyJson | BodyWithFields | None] = []
    async with services:
        for number, item in enumerate(received, 1):
            request, refusal = request_of(builders, target, item)
            body, media = shown_body(request, item.body, item.media)
            fields = other_fields(request)
            if refusal:
                print_line(refusal, err=True)
            if as_json:
                view = body_json(body, media)
                views.append(BodyWithFields(**view, fields=fields) if view and fields else view)
                continue
            if len(received) > 1:
                print_line(f"delivery {number} of {len(received)}:", err=True)
            for name, text in fields.items():
                print_lines(f"{name}: {text}".splitlines(), err=True)
            writer = target if body is item.body else ""  # no step has written a built body
            _print_body(body, find_result_format(services.config, services.codec, route, writer, body, media))
    if as_json:
        print_json(views)


def _print_body(body: bytes, format: DocumentFormat) -> None:
    """Prints a body. A terminal gets readable text. A pipe or a file gets indented JSON or XML, and the bytes of any
    other format.
    """
    if sys.stdout.isatty():
        print_text(readable_document(body, format))
    else:
        text = indent_document(body, format)
        sys.stdout.buffer.write(body if text is None else f"{text}\n".encode())
        sys.stdout.flush()


def _list_failures(outcome: MessageOutcome) -> list[tuple[int | None, str]]:
    """The number of each failed part, or None for the whole message, with its state and reason."""
    if outcome.journey is None:
        return [(None, f"refused: {outcome.reply_body.decode(errors='replace')}")]
    failures: list[tuple[int | None, str]] = []
    for row in (row for row in outcome.held if row.state == "quarantined"):
        place = row.place and f"{row.place} is "
        failures.append((row.part, f"{place}{row.state}: {row.reason}"))
    dead = (row for row in outcome.deliveries if row.state == "dead")
    return [*failures, *((None, f"dead letter for {row.target}: {row.reason}") for row in dead)]


async def _print_failures(
    config: Config, registry: Registry, spec: TestSpec, body: bytes, failures: Sequence[tuple[int | None, str]]
) -> None:
    """Prints each failure with the items of lists at which a map has failed. A bus does not store these, so the message
    is planned again."""
    clock = SystemClock()
    row = example_message(spec.route, body, given_headers(spec), clock.now(), spec.given["source"]["name"])
    async with open_watched_replanner(config, registry, clock, {spec.route}) as replanner:
        items = await find_failed_items(replanner, row)
    for part, text in failures[:MAX_FAILURES]:
        print_line(text, err=True)
        print_lines((f"  in {line.name}: {line.text}" for line in items.get(part, ())), err=True)
    if len(failures) > MAX_FAILURES:
        print_line(f"and {counted(len(failures) - MAX_FAILURES, 'more failure')}", err=True)


def _describe_other_way(outcome: MessageOutcome) -> str:
    """Says where a message went instead of the target: to other targets, or into a final state."""
    assert outcome.journey is not None
    message = outcome.journey.message
    if targets := count_delivered(outcome):
        return f"the message goes to {', '.join(sorted(targets))}"
    state = STATE_NAMES.get(message.state, message.state)
    return f"the message is {state} ({message.reason})" if message.reason else f"the message is {state}"
