"""`esb messages`, `esb tail` and `esb trace`: show messages, and the path of one message over all workers and nodes."""

import time
from collections.abc import Mapping, Sequence
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Unpack, cast

import click

from esb.admin.messages.message_words import (
    MADE_WORDS,
    format_action,
    format_case,
    format_decision,
    format_failure,
    format_place,
    format_rows,
    left_out_parts,
    list_repairs,
    single_hit,
    with_place,
)
from esb.cli.cli_part import add_verbs
from esb.cli.client import call_api
from esb.cli.message_names import read_message
from esb.cli.options import config_option, json_option, table_options, unmask_option
from esb.cli.output import CommandError, is_interactive, print_next, print_response, print_table, print_with_next
from esb.cli.sent import print_sent
from esb.cli.terminal import print_line, print_lines, print_text
from esb.errors import counted
from esb.redaction import printable
lazy from esb.admin.messages import message_view, search
lazy from esb.admin.messages.message_trace import Trace, TracedMessage, trace_message
lazy from esb.admin.messages.message_view import (
    DecidedCase,
    DeliveryDetails,
    MessageDetails,
    MessageEdit,
    MessageList,
    MessageWithBody,
    list_messages,
)
lazy from esb.admin.messages.search import SearchResult
lazy from esb.admin.messages.waiting_reasons import WaitJson
lazy from esb.admin.request_types import MessageRequest, MessagesRequest, SearchRequest, TraceRequest
lazy from esb.admin.serializers import MessageJson

MAX_CASES = 12
"""Cases of one message that are printed."""
MAX_KEY_VALUES = 10
"""Values of one business key that are printed."""

TAIL_START_COUNT = 10
"""Messages that `esb tail` prints at first."""


@click.group(invoke_without_command=True, epilog="Example: esb messages --route orders --key order=4711")
@config_option
@table_options
@click.option("--route", help="Only this route.")
@click.option("--state", help="Only this state: open done quarantined parked dropped dead expired split gathered")
@click.option("--since", help="Only messages accepted from this time on, such as 3d or 2026-03-01T02:10:00+01:00.")
@click.option("--key", help="A business key (`keys` of the route) as NAME=VALUE, or only its value.")
@click.option(
    "--config-hash",
    "table",
    metavar="HASH",
    help="Only messages that this configuration has processed. `esb history` lists the hashes.",
)
@click.option("--limit", type=int, default=50, help="List at most this many items.")
@click.pass_context
def messages(context: click.Context, /, file: Path | None, as_json: bool, **filters: Unpack[MessagesRequest]) -> None:
    """List the newest messages; `esb messages show ID` shows one with its deliveries."""
    if context.invoked_subcommand is None:
        response = call_api(file, list_messages, filters)
        print_response(response, as_json, _print_messages)
        newest = response["messages"][:1]
        print_next({"next": f"esb messages show {newest[0]['id']}" if newest else "esb status"})


def _print_messages(response: MessageList, *, with_headers: bool = True) -> None:
    rows = [
        [
            item["accepted"],
            item["id"],
            item["route"],
            item["state"],
            _format_keys(item["keys"]),
            with_place(item["reason"], item.get("place", "")),
        ]
        for item in response["messages"]
    ]
    print_table(rows, ["accepted", "id", "route", "state", "keys", "reason"], with_headers=with_headers)


def _format_keys(keys: Mapping[str, str]) -> str:
    return " ".join(f"{name}={_shorten_list(value)}" for name, value in keys.items())


def _shorten_list(text: str) -> str:
    values = text.split(", ")
    more = len(values) - MAX_KEY_VALUES
    return f"{', '.join(values[:MAX_KEY_VALUES])} and {more} more" if more > 0 else text


@messages.command("search", epilog="Example: esb messages search 4711")
@click.argument("q", metavar="[TEXT]", required=False)
@click.option("--bodies", flag_value="1", help="Look for the words of TEXT in bodies. Needs --route and --since.")
@click.option("--route", help="Only this route.")
@click.option("--target", help="Only messages with a delivery to this target.")
@click.option(
    "--state", help="Only this state, such as held or parked. With --target it is the state of that delivery."
)
@click.option("--since", help="Only messages accepted from this time on, such as 3d.")
@click.option("--until", help="Only messages accepted before this time.")
@click.option("--limit", type=int, default=50, help="List at most this many items.")
@click.option("--before", help="Show the next page. The previous page prints the value for this option.")
@unmask_option
@config_option
@table_options
@click.pass_context
def search_messages(
    context: click.Context, /, file: Path | None, as_json: bool, **criteria: Unpack[SearchRequest]
) -> None:
    """Find messages by ID, business key, file name or error. A part of the value is enough. If exactly one message
    matches, the command prints its history. A text that is no key is also looked for in the bodies of held messages.

    The exit code is 1 if the search ran out of time, because messages may then be missing."""
    response = call_api(file, search.search_messages, criteria)
    uid = None if as_json or criteria["before"] else single_hit(response)
    if uid is not None:
        context.invoke(trace, name=uid, file=file, as_json=False)
        return
    print_response(response, as_json, _print_hits)
    if response.get("unsearched"):
        held = "" if criteria["bodies"] else "held "
        count = counted(response["unsearched"], f"{held}body was", f"{held}bodies were")
        print_line(f"! {count} not searched: deleted, over 1 MB, no text, or not safe to mask", err=True)
    if response["before"]:
        print_line(f"! there are more messages: add --before {response['before']}", err=True)
    if response.get("held_incomplete"):
        print_line("! there was no time to look into the older held messages: add --route or --until", err=True)
    if response["incomplete"] or (response.get("held_incomplete") and not response["found"]):
        advice = "go on with --before" if response["before"] else "add --since or --route"
        raise CommandError(f"the search ran out of time, and messages may be missing: {advice}", 1)
    if not response["found"] and not as_json:
        hint = ". To search the values in bodies, add --bodies" if criteria["q"] and not criteria["bodies"] else ""
        print_line(f"! no message found{hint}", err=True)
    if len(response["found"]) > 1 and not as_json:
        print_line("esb trace ID shows the history of each, and the account of a file's rows", err=True)
    print_next({"next": f"esb trace {response['found'][0]['id']}" if response["found"] else "esb messages"})


def _print_hits(response: SearchResult) -> None:
    """Prints the hits. A terminal gets the state that the page shows, and a pipe the stored one for its scripts."""
    rows = [
        [
            item["accepted"],
            item["id"],
            item["route"],
            item.get("overall", item["state"]) if is_interactive() else item["state"],
            _format_keys(item["keys"]),
            item["file"],
            item["match"]["text"] if item["match"] and item["match"]["in"] != "file" else item["reason"],
        ]
        for item in response["found"]
    ]
    print_table(rows, ["accepted", "id", "route", "state", "keys", "file", "reason"])


@messages.command("show", epilog="Example: esb messages show ID")
@click.argument("name", metavar="ID")
@click.option("--body", is_flag=True, help="Also show the body that came in, and sent bodies in full.")
@unmask_option
@config_option
@json_option
def show_message(name: str, body: bool, unmask: str | None, file: Path | None, as_json: bool) -> None:
    """Show one message with its deliveries. The output includes each attempt, the request and the response. Name the
    message by a business key, or by the first eight characters of its ID."""
    request = MessageRequest(id=name, unmask=unmask, body="1" if body else None)
    response = read_message(file, message_view.show_message, request)
    print_with_next(response, as_json, print_message)


def print_message(response: MessageDetails) -> None:
    """Prints one message with its deliveries."""
    print_line(f"{response['id']}  {response['route']}  {response['state']}  {response['reason']}")
    made_by = "" if response["made"] == "source" else f", {MADE_WORDS[response['made']]} another message"
    keys = f", keys: {_format_keys(response['keys'])}" if response["keys"] else ""
    print_line(f"accepted {response['accepted']}, {response['size']} bytes{made_by}{keys}")
    print_lines(left_out_parts(response), prefix="left out: ")
    if response["waits"] is not None:
        print_line(format_wait(response["waits"]))
    if rows := format_rows(response):
        print_line(f"rows: {rows}")
    if response["trace"]:
        print_line(f"decision: {format_decision(response['trace'])}")
    print_cases(response["cases"])
    for item in response["deliveries"]:
        print_line(f"-> {item['id']}  {item['state']}  attempts {item['attempts']}  {item['reason']}")
        if item["waits"] is not None:
            print_line(f"     {format_wait(item['waits'])}")
        for attempt in item["history"]:
            text = printable(" ".join(str(value) for value in attempt["said"].values()))
            print_line(
                f"     {attempt['n']}. {attempt['at']} {format_failure(attempt, item['target'])} "
                f"{attempt['ms']} ms {text}"
            )
        if item["state"] == "delivered" and (item["history"] or item["note"]):
            number = max([item["attempts"], *(attempt["n"] + 1 for attempt in item["history"])])
            print_line(f"     {number}. {item['ended']} delivered {item['note'][:200]}".rstrip())
        print_sent(item)
    if body := cast("MessageWithBody", response).get("body"):
        print_line("body:")
        print_text(body.get("text") or body.get("base64", ""))


def format_wait(waits: WaitJson) -> str:
    """Describes a wait: its reason, its start and end, and the advice for the operator."""
    until = waits["until"] or "no fixed time"
    return f"waits: {printable(waits['why'])}; since {waits['since']}; until: {until}; to do: {printable(waits['do'])}"


def print_cases(cases: Sequence[DecidedCase]) -> None:
    """Prints every evaluated case with its result and the reason; of many cases the first ones and the last."""
    first_cases = cases if len(cases) <= MAX_CASES else cases[: MAX_CASES - 1]
    for case in first_cases:
        _print_case(case)
    if len(cases) > MAX_CASES:
        print_line(f"  ... {len(cases) - MAX_CASES} more")
        _print_case(cases[-1])


def _print_case(case: DecidedCase) -> None:
    print_line(f"  {case['case']}: {'yes' if case['true'] else 'no'}, {format_case(case)}")


@click.command(epilog="Example: esb tail --route orders --count 1")
@config_option
@table_options
@click.option("--route", help="Only this route.")
@click.option("--every", default=1.0, help="Seconds between two requests.")
@click.option("--count", type=int, help="Exit after this number of messages.")
def tail(file: Path | None, as_json: bool, route: str | None, every: float, count: int | None) -> None:
    """Show the newest messages, then new ones until Ctrl-C. A message is shown again when its state changes.

    Exits with 3 when the bus stops."""
    seen: dict[str, str] = {}
    remaining = count
    with_headers = True
    while remaining is None or remaining > 0:
        response = call_api(file, list_messages, MessagesRequest(route=route, limit=200), local=False)
        new: list[MessageJson] = [
            item for item in reversed(response["messages"]) if seen.get(item["id"]) != item["state"]
        ]
        if not seen:
            new = new[-min(TAIL_START_COUNT, remaining or TAIL_START_COUNT) :]
        seen.update({item["id"]: item["state"] for item in response["messages"]})
        for item in new[:remaining]:
            print_response({"messages": [item]}, as_json, partial(_print_messages, with_headers=with_headers))
            with_headers = False
        remaining = None if remaining is None else remaining - len(new)
        if remaining is None or remaining > 0:
            time.sleep(every)


@click.command(epilog="Example: esb trace order=4711")
@click.argument("name", metavar="ID|KEY")
@config_option
@json_option
def trace(name: str, file: Path | None, as_json: bool) -> None:
    """Show the history of a message: where it came from, why it was sent to its targets, every attempt to
    deliver it, and who has repaired it.

    Name the message by its ID, or by a business key that the route defines in `keys`, such as order=4711 or just
    4711."""
    response = read_message(file, trace_message, TraceRequest(id=name))
    print_with_next(response, as_json, _print_journeys)


def _print_journeys(response: Trace) -> None:
    for item in response["journeys"]:
        _print_journey(item)


def _print_journey(item: TracedMessage) -> None:
    print_line(f"{item['id']}  {item['route']}  {item['state']}  {item['reason']}".rstrip())
    place = format_place(item["trace"]) if item["made"] == "part" else ""
    made_by = f", {f'{place} of' if place else MADE_WORDS[item['made']]} {item['parent']}" if item["parent"] else ""
    source = f" from {printable(str(item['source']['name']))}" if item["source"].get("name") else ""
    print_line(f"{item['accepted']}  received{source} by node {item['node']}, {item['size']} bytes{made_by}")
    print_lines(left_out_parts(item), prefix="   left out: ")
    if item["waits"] is not None:
        print_line(f"   {item['waits']['why']}; to do: {item['waits']['do']}")
    print_lines(f"   note: {printable(note)}" for note in cast(list[str], item["trace"].get("notes", [])))
    repairs = list_repairs(item["actions"])
    print_lines(_format_repair(action) for action in repairs if not action["target"])
    print_cases(item["cases"])
    for row in item["deliveries"]:
        own = [action for action in repairs if action["target"] == row["target"]]
        repairs = [action for action in repairs if action["target"] != row["target"]]
        _print_delivery(row, own, has_rows="rows" in item["trace"])
        print_sent(row)
    if rows := format_rows(item):
        print_line(f"rows: {rows}")
    for child in item["handed"]:
        how = "request to" if child["made"] == "call" else "passed to"
        print_line(f"{child['accepted']}  {how} {child['route']}: {child['id']}  {child['state']}")


def _format_repair(action: MessageEdit) -> str:
    return printable(f"{action['at']}  {format_action(action)}: {action['why']}".removesuffix(": "))


def _print_delivery(row: DeliveryDetails, repairs: Sequence[MessageEdit], *, has_rows: bool) -> None:
    print_line(f"-> {row['id']}  {row['state']}")
    was_asked = False
    events = []
    for attempt in row["history"]:
        text = printable(" ".join(str(value) for value in attempt["said"].values()))
        attempted = f"attempt {attempt['n']} by {attempt['node']}: {format_failure(attempt, row['target'])}"
        if was_asked := attempt["class"] == "question":
            attempted = f"question by {attempt['node']}: {attempt['code']}"
        events.append((attempt["at"], f"{attempt['at']}  {attempted} {text}"))
    events += [(action["at"], _format_repair(action)) for action in repairs]
    print_lines((line for _, line in sorted(events, key=itemgetter(0))), prefix="   ")
    if row["state"] == "delivered":
        note = f": {printable(row['note'][:200])}" if (was_asked or has_rows) and row["note"] else ""
        print_line(f"   {row['ended']}  delivered by {row['node']}{note}")
    elif row["waits"] is not None:
        print_line(f"   {row['waits']['why']}; to do: {row['waits']['do']}")
    else:
        print_line(f"   {row['ended']}  {row['state']}: {row['reason']}".removesuffix(": "))


add_verbs(messages)
