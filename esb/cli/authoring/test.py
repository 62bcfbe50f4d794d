"""`esb test`: runs the tests of the configuration, in memory or in the running bus."""

# ruff: noqa: UP037 - a class would load the lazy types of fields without quotes

import asyncio
import base64
import logging
from collections.abc import Coroutine, Sequence
from pathlib import Path
from typing import Any, BinaryIO, TypedDict

import click
from msgspec import to_builtins
lazy import uvloop

from esb.cli.client import call_api
from esb.cli.config_files import load_config
from esb.cli.options import config_option, json_option
from esb.cli.output import CommandError, print_explanation, print_response, require_known
from esb.cli.terminal import print_line, print_lines
from esb.config.model import Config
from esb.config.specs.checks import TestSpec
from esb.errors import Closing, ConfigError, EncodeError, counted
from esb.groups import group_pairs
from esb.message.bodies.comparison import format_json
from esb.plugin.registry import Registry
from esb.testing.config_tests import Coverage, run_tests
from esb.testing.config_tests.run_one import given_body
from esb.testing.config_tests.wanted_files import with_wanted_files
lazy from esb.admin.messages.inject import run_test
lazy from esb.admin.request_types import TryRequest
lazy from esb.testing.config_tests import Result
lazy from esb.testing.config_tests.coverage import CoverageItem
lazy from esb.testing.config_tests.generated_faults import generate_fault_tests


class CoverageJson(TypedDict):
    """The coverage in the output of `esb test --coverage --json`."""

    percent: float
    missing: "list[CoverageItem]"


class LiveResult(TypedDict):
    """The result of one test in the running bus. `skipped` is the reason why it did not run, or ""."""

    name: str
    route: str
    failures: list[str]
    warnings: list[str]
    skipped: str


@click.command(epilog="Example: esb test --coverage --fail-under 80; esb test --generate orders --input order.xml")
@click.option("--coverage", is_flag=True, help="List the cases, steps, errors and fields that no test uses.")
@click.option(
    "--fail-under",
    type=click.FloatRange(0, 100),
    help="With --coverage: exit with 1 when the coverage is below this percentage.",
)
@click.option(
    "--generate",
    "route",
    help="Write tests for the errors and refused variants of this route to tests/ROUTE-faults.toml.",
)
@click.option(
    "--input", "body", type=click.File("rb"), help="With --generate: a valid message. Default: the message of a test."
)
@click.option(
    "--live", is_flag=True, help="Run the tests in the running bus, with marked messages that are not sent to targets."
)
@click.option(
    "--target",
    "ways",
    multiple=True,
    help="With --live: TARGET=OTHER sends to another target instead; TARGET=TARGET really sends.",
)
@config_option
@json_option
def test(
    coverage: bool,
    fail_under: float | None,
    route: str | None,
    body: Any,
    live: bool,
    ways: tuple[str, ...],
    file: Path | None,
    as_json: bool,
) -> None:
    """Run the tests in routes.toml and in tests/*.toml. They need no network, because the targets and the clock are
    simulated.

    The exit code is 1 if a test fails."""
    config, registry = load_config(file, tested=True)
    if route is not None:
        _write_fault_tests(config, registry, route, body)
        return
    if live or ways:
        live_results = _run_live_tests(file, config, _parse_stand_ins(ways))
        print_response(live_results, as_json, _print_live_results)
        raise SystemExit(1 if any(item["failures"] for item in live_results) else 0)
    covered = Coverage(config) if coverage or fail_under is not None else None
    results: list[Result] = run_in_memory(run_tests(config, registry, covered))
    response = results if covered is None else {"tests": results, "coverage": _describe_coverage(covered)}
    print_response(to_builtins(response), as_json, lambda _: _print_results(results, covered))
    below_limit = covered is not None and fail_under is not None and covered.percent < fail_under
    if below_limit or any(result.failures for result in results):
        raise SystemExit(1)


def _describe_coverage(covered: Coverage) -> CoverageJson:
    return {"percent": round(covered.percent, 1), "missing": covered.missing}


def run_in_memory[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs work with a bus in memory. Its warnings are disabled, because the errors are simulated. Ends with 2 when the
    configuration is invalid or the route is stopped."""
    logging.disable(logging.WARNING)
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(work)
    except (ConfigError, Closing) as error:
        raise CommandError(str(error), 2) from error
    finally:
        logging.disable(logging.NOTSET)


def _write_fault_tests(config: Config, registry: Registry, route: str, file: BinaryIO | None) -> None:
    """Writes the generated tests to a file. An existing file is never replaced."""
    require_known("route", route, config.routes)
    path = config.folder / "tests" / f"{route}-faults.toml"
    if path.exists():
        raise CommandError(f"{path} already exists. Move it away first", 2)
    body, name = (None, "") if file is None else (file.read(), Path(getattr(file, "name", "")).name.strip("<>"))
    text, count, variants = run_in_memory(generate_fault_tests(config, registry, route, body, name))
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    print_line(f"{path}: {counted(count, 'test')}. They expect the present behaviour: check them before you keep them")
    print_line(variants.summary)
    for item in variants.refused:
        print_line(f"?      {item.name}")
        place = f"{item.error.place}: " if isinstance(item.error, EncodeError) and item.error.place else ""
        print_line(f"       {item.error.code} {place}{item.error}")
    if variants.refused:
        print_line("If a sender can send such a message, correct the map and delete the test. Otherwise keep the test.")


def _print_results(results: Sequence[Result], coverage: Coverage | None) -> None:
    for result in results:
        _print_result(result.name, result.failures, result.warnings)
        print_lines(result.notes, prefix="       note: ")
        if result.explained is not None:
            print_line("       reason for this route:")
            print_explanation(to_builtins(result.explained))
    failed = sum(bool(result.failures) for result in results)
    print_line(f"{len(results) - failed} passed, {failed} failed")
    if coverage is not None:
        _print_coverage(coverage)


def _print_result(name: str, failures: Sequence[str], warnings: Sequence[str], skipped: str = "") -> None:
    """Prints a line for a test, and its failures and warnings below."""
    state = "FAILED" if failures else "-" if skipped else "ok"
    print_line(f"{state:<7}{name}{f': {skipped}' if skipped else ''}")
    for failure in failures:
        print_lines(failure.splitlines(), prefix="       ")
    print_lines(warnings, prefix="       warning: ")
    if warnings:
        print_line(
            "       correct the map or the wanted result. To make such a test fail, write { file = NAME, order = true }"
        )


def _print_coverage(coverage: Coverage) -> None:
    """Prints what no test exercises, one line for each place."""
    places = group_pairs(((item.kind, item.place), item.name) for item in coverage.missing)
    print_line(f"coverage {round(coverage.percent, 1)} %{'; not tested:' if places else ''}")
    print_lines(f"  {kind:<6}{place}: {', '.join(names)}" for (kind, place), names in places.items())


def _parse_stand_ins(texts: tuple[str, ...]) -> dict[str, str]:
    """The stand-in for each target, from `--target erp=sandbox`. Ends with 2 without `=`."""
    pairs = [item.partition("=") for item in texts]
    if any(not (name and to) for name, _, to in pairs):
        raise CommandError("C441 --target needs TARGET=OTHER, such as --target erp=sandbox", 2)
    return {name: to for name, _, to in pairs}


def _run_live_tests(file: Path | None, config: Config, stand_ins: dict[str, str]) -> list[LiveResult]:
    """The results of the running bus for each test. Tests that script their targets or a crash are `skipped`, with the
    reason."""
    return [_run_live_test(file, config, spec, stand_ins) for spec in config.tests]


def _run_live_test(file: Path | None, config: Config, spec: TestSpec, stand_ins: dict[str, str]) -> LiveResult:
    result: LiveResult = {"name": spec.name, "route": spec.route, "failures": [], "warnings": [], "skipped": ""}
    if spec.answers or spec.crash:
        return {
            **result,
            "skipped": "it defines responses of targets" if spec.answers else "it contains a crash of the bus",
        }
    request = TryRequest(
        name=spec.name,
        route=spec.route,
        body=base64.b64encode(given_body(config, spec)).decode(),
        given=format_json({key: value for key, value in spec.given.items() if key in ("header", "source")}),
        expect=format_json(with_wanted_files(config, spec).expect),
        to=stand_ins,
    )
    return {**result, **call_api(file, run_test, request, local=False, with_actor=False)}


def _print_live_results(results: list[LiveResult]) -> None:
    """Prints a line for each test, and the totals."""
    for result in results:
        _print_result(result["name"], result["failures"], result["warnings"], result["skipped"])
    failed, skipped = (sum(bool(result[key]) for result in results) for key in ("failures", "skipped"))
    print_line(
        f"{len(results) - failed - skipped} passed, {failed} failed, {skipped} skipped: they run only without a bus"
    )
