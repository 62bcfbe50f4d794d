"""`esb check`: validates the configuration and explains error codes."""

import asyncio
import os
from datetime import datetime
from pathlib import Path
from typing import TypedDict, cast

import click
from msgspec.structs import replace

from esb.cli.config_files import load_config_plugins
from esb.cli.options import config_option, json_option
from esb.cli.output import CommandError
from esb.cli.terminal import print_document, print_json, print_line, print_text
from esb.clock import SystemClock
from esb.config.file_paths import find_config
from esb.config.head import bus_time_zone
from esb.config.lint.review_days import check_review_days, check_source_sunsets
from esb.config.loader import load_with_problems
from esb.config.model import Config
from esb.config.rules import check_rules, find_rules
from esb.config.sections.waivers import apply_waivers
from esb.errors import ConfigError, Problem, counted
from esb.plugin.registry import Registry, load_plugins
lazy from esb.admin.changes.trial_components import open_components
lazy from esb.cli.docs import format_error_page
lazy from esb.config.tools.json_schema import format_schema


class CheckedProblem(TypedDict):
    """An error or a warning in the output of `esb check --json`."""

    file: str | None
    line: int | None
    column: int | None
    code: str
    message: str
    hint: str
    severity: str
    place: str


def _describe_problem(problem: Problem) -> CheckedProblem:
    return cast(CheckedProblem, {key: getattr(problem, key) for key in CheckedProblem.__annotations__})


@click.command(epilog="Example: esb check --json; esb check --explain E203; esb check --schema > routes.schema.json")
@click.argument("named", metavar="[FILE]", type=click.Path(path_type=Path), required=False)
@config_option
@json_option
@click.option("--explain", "code", help="Explain an error code and what to do.")
@click.option(
    "--schema",
    is_flag=True,
    help="Print the JSON Schema of the configuration for editors, with the options of all plugins.",
)
def check(named: Path | None, file: Path | None, as_json: bool, code: str | None, schema: bool) -> None:
    """Check the configuration, and list every error with its line, its code and a correction.

    The exit code is 2 if there is an error, or a blocking finding without an answer. Warnings alone leave it at 0."""
    if code is not None:
        _print_explanation(code)
        return
    file = file or named
    if schema:
        _print_schema(file)
        return
    try:
        path = find_config(file, os.environ)
        config, problems, waived = check_config(path, load_config_plugins(path))
    except ConfigError as error:
        config = None
        problems = list(error.problems)
        waived = []
    if as_json:
        shown = [*problems, *(replace(problem, severity="waived") for problem in waived)]
        print_json([_describe_problem(problem) for problem in shown])
    else:
        for problem in problems:
            print_text(f"{problem}{' (warning)' if problem.severity != 'error' else ''}")
    if not as_json and waived:
        print_line(f"{len(waived)} waived", err=True)
    if _select_errors(problems):
        raise SystemExit(2)
    if not as_json and config is not None:
        parts = f"{counted(len(config.routes), 'route')}, {counted(len(config.targets), 'target')}"
        parts += "".join(f", checked against {rules.file_name}" for rules in find_rules(config))
        print_line(f"{path}: {parts}, no errors", err=True)


def check_config(file: Path, registry: Registry) -> tuple[Config | None, list[Problem], list[Problem]]:
    """Runs all checks of `esb check`. Returns the configuration (None if it cannot be loaded), its problems, and its
    waived problems.
    """
    config, problems = load_with_problems(file, registry, {})
    if config is None:
        return None, problems, []
    lines = {(problem.file, problem.line) for problem in _select_errors(problems)}
    today = datetime.fromtimestamp(SystemClock().now(), bus_time_zone(config)).date()
    opened = asyncio.run(open_components(config, registry, today))
    problems += [problem for problem in opened if (problem.file, problem.line) not in lines]
    problems += check_review_days(config, today)
    problems += check_source_sunsets(config, today)
    remaining, waived = apply_waivers(problems, config, today)
    if not _select_errors(problems):  # rules would misjudge a configuration that is read only in part
        verdict = check_rules(config, SystemClock().now())
        remaining, waived = [*remaining, *verdict.problems], [*waived, *verdict.waived]
    remaining.sort(key=lambda problem: (problem.file or "", problem.line or 0, problem.column or 0))
    return config, config.source_map.without_repeats(remaining) if config.source_map else remaining, waived


def _select_errors(problems: list[Problem]) -> list[Problem]:
    return [problem for problem in problems if problem.severity == "error"]


def _print_schema(file: Path | None) -> None:
    """Prints the JSON Schema, with the options of the configuration's plugins where there is a configuration."""
    try:
        registry = load_config_plugins(find_config(file, os.environ))
    except ConfigError as error:
        if file is not None:
            raise CommandError(str(error), 2) from error
        registry = load_plugins()
    print_document(format_schema(registry).removesuffix("\n"))


def _print_explanation(code: str) -> None:
    text = format_error_page(code)
    if text is None:
        raise CommandError(f"unknown code {code}. To search the manual, type: esb docs WORDS", 2)
    print_text(text)
