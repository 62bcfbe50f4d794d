"""`esb explain`: explains the routing of a stored message, or of a file."""

import os
from collections.abc import AsyncIterator, Collection, Coroutine
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, cast
lazy import asyncio

import click
from msgspec import to_builtins

from esb.cli.client import call_api
from esb.cli.local_time import read_typed_time
from esb.cli.options import config_option, headers_option, json_option, parse_headers, unmask_option
from esb.cli.output import CommandError, as_command_errors, print_explanation, print_response, require_known
from esb.cli.sent import print_steps
from esb.cli.terminal import print_line
from esb.config.file_paths import find_config
from esb.errors import ConfigError, EsbError
lazy from esb.admin.access.redactor import Redactor
lazy from esb.admin.messages.message_trace import explain_message
lazy from esb.admin.messages.past_configs import ConfigUnavailable, PastConfigs
lazy from esb.admin.messages.step_view import ExplanationJson, MessageExplanation, explain_steps
lazy from esb.admin.monitoring.status import read_status
lazy from esb.admin.request_parsing import parse_time
lazy from esb.admin.request_types import ExplainRequest
lazy from esb.admin.store_access import open_read_access
lazy from esb.cli.authoring.target_output import print_target_output
lazy from esb.cli.authoring.watching import repeat_on_save
lazy from esb.cli.config_files import load_config
lazy from esb.cli.send import dry_run_spec
lazy from esb.clock import SystemClock
lazy from esb.config.model import Config
lazy from esb.dry_run import explain as explaining
lazy from esb.dry_run.replan import open_watched_replanner
lazy from esb.engine.register.naming import bind_offline
lazy from esb.engine.store.config_changes import read_history
lazy from esb.engine.store.sqlite.locations import find_stores
lazy from esb.plugin.registry import Registry


@click.command(epilog="Example: esb explain orders order.xml --output erp --watch; esb explain ID")
@click.argument("name", metavar="ROUTE|ID")
@click.argument("sent", metavar="[BODY]", type=click.File("rb"), required=False)
@click.option("--input", "body", type=click.File("rb"), help="The message's body, as BODY (- for standard input).")
@headers_option
@click.option("--at", help="Use the configuration that ran at this time, such as 2026-03-01T02:10.")
@click.option(
    "--disk",
    is_flag=True,
    help="Explain a stored message with the configuration on disk, not with the one that accepted it.",
)
@click.option("--steps", is_flag=True, help="Also show the body after each step, or its difference.")
@click.option(
    "--output",
    metavar="TARGET",
    help="Show only the body that this target would get. Exits with 1 if the message fails or goes elsewhere.",
)
@click.option("--watch", is_flag=True, help="Show the result again after each save of the configuration or of BODY.")
@unmask_option
@config_option
@json_option
def explain(
    name: str,
    sent: Any,
    body: Any,
    headers: tuple[str, ...],
    at: str | None,
    disk: bool,
    steps: bool,
    output: str | None,
    watch: bool,
    unmask: str | None,
    file: Path | None,
    as_json: bool,
) -> None:
    """Show how a route processes a message: each step, the value of each condition, and what each target would
    receive. Nothing is stored or sent.

    Name either a route and a file, or the ID of a stored message."""
    body = sent or body
    if output and (steps or at):
        raise click.UsageError("--output cannot be used with --steps or --at")
    if body is None:
        if output or watch:
            raise click.UsageError("--output and --watch need a route and a file: esb explain ROUTE FILE")
        request = ExplainRequest(
            id=name, at=at, unmask=unmask, disk="1" if disk else None, steps="1" if steps else None
        )
        raise SystemExit(_print_explanation(_explain_stored(file, name, request), as_json))
    sample = Path(getattr(body, "name", ""))
    parsed = parse_headers(headers)

    def show(data: bytes) -> int:
        config, registry = load_config(file)
        if output:
            spec = dry_run_spec(config, name, parsed, sample.name)
            return print_target_output(config, registry, spec, data, output, as_json=as_json)
        work = _explain_body(config, registry, name, data, sample.name, parsed, at, steps)
        return _print_explanation(_run_explanation(work), as_json)

    if not watch:
        raise SystemExit(show(body.read()))
    if not sample.is_file():
        raise click.UsageError("--watch needs a file, not the standard input or a pipe")
    repeat_on_save(lambda: show(sample.read_bytes()), _find_config_file(file), sample)


def _find_config_file(file: Path | None) -> Path:
    with as_command_errors():
        return find_config(file, os.environ)


def _explain_stored(file: Path | None, name: str, request: ExplainRequest) -> ExplanationJson:
    try:
        return call_api(file, explain_message, request)
    except CommandError as failed:
        if name in _list_routes(file):
            raise CommandError(
                f"{name} is a route, but the message is missing. Name its file: esb explain {name} FILE", 2
            ) from failed
        raise


def _list_routes(file: Path | None) -> Collection[str]:
    """The routes of the running bus, or else those on disk."""
    with suppress(CommandError):
        return [route["name"] for route in call_api(file, read_status, local=False)["routes"]]
    return load_config(file)[0].routes


def _print_explanation(response: ExplanationJson, as_json: bool) -> int:
    """Prints an explanation, and returns the exit code: 1 if the message is refused, else 0."""
    print_response(response, as_json, _print_with_steps)
    return 1 if response["state"] == "refused" else 0


def _print_with_steps(response: ExplanationJson) -> None:
    if "id" in response:
        stored = cast("MessageExplanation", response)
        print_line(f"{stored['id']}  {stored['route']}  accepted {stored['accepted']}, by {stored['by']}")
    if response.get("edited"):
        print_line("! the body was edited: this explains the edited message")
    print_explanation(response)
    print_steps(response)


def _run_explanation(work: Coroutine[Any, Any, object]) -> ExplanationJson:
    try:
        return cast("ExplanationJson", to_builtins(asyncio.run(work)))
    except EsbError as error:
        raise CommandError(str(error) if isinstance(error, ConfigError) else f"{error.code} {error}", 2) from error


async def _explain_body(
    today: Config,
    registry: Registry,
    route: str,
    body: bytes,
    name: str,
    headers: dict[str, str],
    at: str | None,
    steps: bool,
) -> object:
    today = today if at is None else bind_offline(today)
    names = today.names
    async with _open_config_at(today, at) as config:
        require_known("route", route, [names.shown("route", stored) for stored in config.routes])
        route = names.stored("route", route)
        clock = SystemClock()
        async with open_watched_replanner(config, registry, clock, {route}) as rerun:
            message = explaining.example_message(route, body, headers, clock.now(), name)
            if steps:
                redactor = Redactor(config).with_pasted(message.body or b"", config)
                return await explain_steps(rerun, message, redactor, names)
            return await explaining.explain(rerun, message, names=names)


@asynccontextmanager
async def _open_config_at(today: Config, at: str | None) -> AsyncIterator[Config]:
    """The configuration that ran at a time. All stores of this machine are searched, because workers may know different
    versions."""
    if at is None:
        yield today
        return
    moment = parse_time(read_typed_time(at, today))
    with ExitStack() as stack:
        known = [stack.enter_context(open_read_access(data)) for data in find_stores(today.data_folder).values()]
        changes = [(change, access) for access in known for change in await access.query(read_history, 1, moment)]
        if not changes:
            raise ConfigUnavailable(f"no configuration was running here at {at}")
        change, access = max(changes, key=lambda item: item[0].at)
        async with PastConfigs(today, access, None).open_config(change.plan.after) as config:
            yield config
