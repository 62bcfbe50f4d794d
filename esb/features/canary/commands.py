"""`esb canary`: tries a configuration on some of the messages before it runs."""

from pathlib import Path
from typing import Any

import click

from esb.admin.changes.impact_words import describe_left_out
from esb.admin.endpoints.declarations import Handler
from esb.admin.request_types import Action
from esb.cli.client import call_api
from esb.cli.message_names import print_impact
from esb.cli.options import config_option, json_option
from esb.cli.output import print_next, print_response, print_with_next
from esb.cli.terminal import print_line, print_lines
from esb.errors import counted
from esb.features.canary.endpoints import (
    AcknowledgeRequest,
    CanaryState,
    CanaryStatus,
    NoCanaryStatus,
    acknowledge_canary,
    canary_status,
    promote_canary,
    start_canary,
    undo_canary,
)
from esb.features.canary.report import advise_repair, describe_differences


@click.group(epilog="Example: esb canary status")
def canary() -> None:
    """Test the configuration that `[bus] canary` names beside the running one."""


@canary.command(epilog="Example: esb canary status --json")
@config_option
@json_option
def status(file: Path | None, as_json: bool) -> None:
    """Show the state of the trial: different results, what each target has got or lacks, and why it was undone."""
    response = call_api(file, canary_status, local=False)
    response["next"] = advise_repair(response, response) or response["next"]  # one worker may lack some hashes
    print_with_next(response, as_json, _print_status)


def _print_status(response: CanaryStatus | NoCanaryStatus) -> None:
    _print_trial(response)
    print_lines(describe_differences(response["differences"]))
    print_lines(f"! {text}" for text in describe_differences(response["owed"]))
    if not response["counted"]:
        print_line("not all messages are counted yet: repeat this command")
    if response["promoted"]:
        print_line("! a canary was promoted, and the files on disk still have the earlier configuration")


def _print_trial(response: CanaryStatus | NoCanaryStatus) -> None:
    if response["state"] == "none":
        print_line("no configuration is on trial")
        return
    name = f"configuration {response['table'][:12]} ({response['file']})"
    if response["state"] == "tried":
        print_line(f"{name} is on trial with {response['share']} of the messages since {response['since']}")
        if not response["signed"]:
            print_line("its plan is not signed yet: it sends nothing, its results are only compared")
    else:
        print_line(f"{name} was undone: {response['why']}")
    if len(response["tables"]) > 1:
        print_line(
            f"! the nodes try different configurations: {', '.join(item[:12] for item in response['tables'])}",
            err=True,
        )
    if response["impact"]["looked"]:
        print_impact(response["impact"])
    else:
        print_lines(describe_left_out(response["impact"]))
    if response["missed"]:
        print_line(
            f"{response['missed']} messages were not compared: there were too many at once, or they are too large"
        )
    for item in response["sent"]:
        verb = "was" if item["messages"] == 1 else "were"
        print_line(
            f"{counted(item['messages'], 'message')} of route {item['route']} {verb} sent to {item['target']} by "
            "the new configuration"
        )
    if response["proven"]:
        print_line("the trial is complete, and no limit was exceeded")


def _print_decision(response: CanaryState, as_json: bool) -> None:
    print_response(response, as_json, lambda done: print_line(f"configuration {done['table'][:12]}: {done['state']}"))
    if response["disk"]:
        print_line(f"! {response['disk']}", err=True)
    print_next(response)


_why_option = click.option("--why", "--reason", "why", help="The reason, which the audit log records.")


def _decision_command(word: str, handler: Handler[Any, CanaryState], example: str, about: str) -> click.Command:
    """One of the commands `start` and `promote`, which differ only in their handler."""

    @config_option
    @json_option
    @_why_option
    def decide(file: Path | None, as_json: bool, why: str | None, **seen: str | None) -> None:
        _print_decision(call_api(file, handler, {"reason": why, **seen}, local=False), as_json)

    return click.command(word, help=about, epilog=f"Example: {example}")(decide)


canary.add_command(
    _decision_command(
        "start",
        start_canary,
        "esb canary start",
        "Start the trial of the file in its present state, also after it was undone.",
    )
)


@canary.command(epilog='Example: esb canary undo --why "wrong prices"')
@config_option
@json_option
@_why_option
@click.option("--acknowledge", is_flag=True, help="Only end the problems that ended trials have left. Send nothing.")
def undo(file: Path | None, as_json: bool, why: str | None, acknowledge: bool) -> None:
    """End the trial at once: the running configuration handles all messages again."""
    if acknowledge:
        response = call_api(file, acknowledge_canary, AcknowledgeRequest(reason=why or ""), local=False)
        text = f"{counted(response['messages'], 'message')} acknowledged; nothing was sent"
        print_with_next(response, as_json, lambda _: print_line(text))
    else:
        _print_decision(call_api(file, undo_canary, Action(reason=why or ""), local=False), as_json)


_promote = _decision_command(
    "promote", promote_canary, "esb canary promote", "Apply the configuration on trial, exactly as it was tried."
)
_tried_option = click.option("--configuration", metavar="HASH", help="Only if this configuration is still on trial.")
canary.add_command(_tried_option(_promote))
