"""Offers to update waiting deliveries: after a change of the configuration, and before a target is resumed."""

import sys
from collections.abc import Iterable
from pathlib import Path

import click

from esb.admin.changes.waiting_report import UpdateReport, add_report, count_updatable, describe_report, update_command
from esb.cli.bus_config import find_bus
from esb.cli.client import call_api
from esb.cli.connection import BusConfig
from esb.cli.local_time import with_local_times
from esb.cli.output import CommandError
from esb.cli.terminal import print_line, print_lines
lazy from esb.admin.changes.waiting_update import compare_waiting, update_waiting
lazy from esb.admin.request_types import OutdatedRequest, UpdateWaitingRequest

update_option = click.option(
    "--update/--no-update",
    default=None,
    help=(
        "Whether to process waiting deliveries again with the running configuration. By default esb asks "
        "in a terminal; in a script it warns and leaves them unchanged."
    ),
)


def offer_update(
    file: Path | BusConfig | None,
    targets: Iterable[str],
    update: bool | None,
    why: str | None = None,
    *,
    resumes: bool = False,
) -> list[UpdateReport]:
    """Updates the outdated waiting deliveries of each target, or prints how many there are.

    If `update` is None, a user at a terminal is asked. A mere warning does not wait for the comparison of a whole
    backlog. Prints to standard error only.
    """
    reports = []
    asks = update is None and can_ask()
    for target in targets:
        file = find_bus(file)[0] if file is None or isinstance(file, Path) else file
        try:
            report = request_report(file, target, bool(update), why, whole=update or asks)
        except CommandError as error:
            if update or error.code != 1:
                raise
            print_line(f"! deliveries that wait for {target} may have old content: {error.message}", err=True)
            continue
        print_report(report)
        if not update and count_updatable(report):
            if asks and click.confirm("Update them?", default=True, err=True):
                report = request_report(file, target, True, why)
                print_report(report)
            else:
                print_line(f"! {_describe_consequence(report, resumes)}", err=True)
        reports.append(report)
    return reports


def can_ask() -> bool:
    """Whether a person sees the question and can answer it."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr))


def _describe_consequence(report: UpdateReport, resumes: bool) -> str:
    if resumes:
        return "they are sent with their old content. The option --update would have updated them first"
    when = f" when the pause ends, from {with_local_times(report)['until']} on" if report["until"] else ""
    return f"they are sent with their old content{when}. To update them: {update_command(report['target'])}"


def request_report(
    config: BusConfig, target: str, update: bool, why: str | None, *, whole: bool = True
) -> UpdateReport:
    """Compares or updates the waiting deliveries of a target, or only the oldest, on all workers and nodes."""
    report: UpdateReport | None = None
    while report is None or (whole and report["after"]):
        after = None if report is None else report["after"]
        if update:
            request = UpdateWaitingRequest(target=target, after=after, reason=why or "")
            part = call_api(config, update_waiting, request, local=False)
        else:
            part = call_api(config, compare_waiting, OutdatedRequest(target=target, after=after), local=False)
        report = add_report(report, part)
    return report


def print_report(report: UpdateReport) -> None:
    print_lines(describe_report(report), err=True)
