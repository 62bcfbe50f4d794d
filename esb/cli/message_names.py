"""Names messages by their business keys in the output for a person. Lists in a pipe have no names."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
from msgspec import Struct

from esb.admin.changes.impact_words import MAX_SHOWN, describe_impact, with_condition
from esb.admin.endpoints.declarations import Handler
from esb.admin.messages.message_words import MAX_QUERY_CHARS, batch_ids, format_name, single_hit
from esb.cli.client import call_api
from esb.cli.connection import BusConfig
from esb.cli.output import CommandError, is_interactive, print_table
from esb.cli.terminal import print_line, print_lines
from esb.errors import EsbError, counted
from esb.redaction import printable
lazy from esb.admin.changes.impact_view import ImpactJson
lazy from esb.admin.messages.message_names import list_names
lazy from esb.admin.messages.search import SearchResult, search_messages
lazy from esb.admin.request_types import MessageRequest, NamesRequest, SearchRequest, TraceRequest

MAX_CANDIDATES = 5


class NamesById(Struct, frozen=True):
    """The names of messages by their ids."""

    known: Mapping[str, str] = {}

    def label(self, id: str) -> str:
        """Returns "order 4711 (ID)" for a message or a delivery, or the ID alone if it has no name."""
        return f"{name} ({id})" if (name := self.known.get(id[:36])) else id


def read_names(file: Path | BusConfig | None, ids: Iterable[str], *, always: bool = False) -> NamesById:
    """Asks the bus for the names of messages, which are made of their business keys.

    For output to a pipe it asks only with `always`. A failure leaves the IDs without names, because the command has its
    result already.
    """
    known: dict[str, str] = {}
    with suppress(CommandError):
        if always or is_interactive():
            for batch in batch_ids(ids):
                known |= call_api(file, list_names, NamesRequest(ids=batch))["names"]
    return NamesById(known)


def typed_file() -> Path | None:
    """Returns the file that was typed after `-f` for the current command, or None."""
    context = click.get_current_context(silent=True)
    return Path(context.meta["esb.file"][1]) if context is not None and "esb.file" in context.meta else None


def print_with_names(file: Path | BusConfig | None, rows: list[list[Any]], headers: list[str], column: str) -> None:
    """Prints a table. If the messages in `column` have names, a column "key" follows it."""
    at = headers.index(column) + 1
    if known := read_names(file, [row[at - 1] for row in rows]).known:
        rows = [[*row[:at], known.get(row[at - 1][:36]), *row[at:]] for row in rows]
        headers = [*headers[:at], "key", *headers[at:]]
    print_table(rows, headers)


def read_message[Request: (MessageRequest, TraceRequest), Response](
    file: Path | None, handler: Handler[Request, Response], request: Request
) -> Response:
    """Calls an endpoint for one message. An unknown `id` is searched for: only the search sees whether a part of an id
    is unique among all workers and nodes. Ends with 1 when no message or several match."""
    try:
        return call_api(file, handler, request)
    except CommandError as error:
        is_unknown = isinstance(error.__cause__, EsbError) and error.__cause__.code == "C404"
        if not is_unknown or not 0 < len(request["id"].strip()) <= MAX_QUERY_CHARS:
            raise
        response = call_api(file, search_messages, SearchRequest(q=request["id"], limit=MAX_CANDIDATES))
        if uid := single_hit(response):
            named = request.copy()
            named["id"] = uid
            return call_api(file, handler, named)
        if not response["found"]:
            hint = (
                "to find messages by another id, make it a key of their route, such as keys = "
                '{ id = "{source.correlation_id}" }'
            )
            raise CommandError(f"{error.message}\n{hint}", error.exit_code) from error.__cause__
        raise CommandError(_describe_candidates(request["id"], response), 1) from error


def _describe_candidates(name: str, response: SearchResult) -> str:
    lines = [f"  {item['id']}  {item['route']}  {format_name(item['keys'])}".rstrip() for item in response["found"]]
    lines += ["  and more: esb messages search lists them"] if response["before"] else []
    return "\n".join([f"C404 {name!r:.60} does not name one message; it can mean:", *lines])


def print_impact(impact: ImpactJson, *, with_names: bool = True) -> None:
    """Prints the effect of a change on recent messages: the summary, then each group of differences with examples.

    An example shows its business key, or else its ID. Without `with_names`, neither the bus nor its store is asked for
    the keys.
    """
    print_lines(describe_impact(impact))
    groups = sorted(impact["groups"], key=lambda group: -group["count"])
    uids = [uid for group in groups[:MAX_SHOWN] for uid in group["examples"]]
    names = read_names(typed_file(), uids if with_names else (), always=True)
    for group in groups[:MAX_SHOWN]:
        effect = printable(with_condition(group["effect"], group) if group["effect"] else f"change: {group['what']}")
        print_line(f"route {group['route']} ({group['owner']}): {counted(group['count'], 'message')} would {effect}")
        print_lines(group["details"], prefix="    ")
        examples = dict.fromkeys(names.known.get(uid, uid) for uid in group["examples"])
        print_line(f"    for example {'; '.join(examples)}")
    if len(groups) > MAX_SHOWN:
        print_line(f"and {len(groups) - MAX_SHOWN} more groups; --json shows all")
