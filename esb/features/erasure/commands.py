"""`esb subject`: finds, exports and erases the data of one person, and places legal holds."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final
from uuid import uuid4

import click

from esb.cli.bus_config import load_reachable_config
from esb.cli.changes.waiting_update import can_ask
from esb.cli.client import call_api, describe_absent, record_command
from esb.cli.options import config_option, json_option, table_options, unmask_option
from esb.cli.output import CommandError, print_response, print_table
from esb.cli.terminal import print_json, print_line, print_lines
from esb.errors import counted
lazy from esb.admin.access.refusal_journal import REQUEST_REFUSED
lazy from esb.features.erasure.erasing import (
    ErasureReceipt,
    Found,
    Place,
    erase_subject,
    export_subject,
    find_subject,
    save_keys,
    search_subject,
)
lazy from esb.features.erasure.holding import Holds, list_holds, place_hold, release_hold
lazy from esb.features.erasure.proof import Proof, Remainder
lazy from esb.features.erasure.requests import (
    EraseRequest,
    ExportRequest,
    HoldRequest,
    KeysRequest,
    ReleaseHoldRequest,
    SearchRequest,
    SubjectRequest,
)

MAX_ROUNDS: Final = 20
"""Searches in which each store follows the links of the others."""

_subject_argument = click.argument("subject", metavar="NAME=VALUE")
_REASON_HELP: Final = "The reason, which the audit log records."


@click.group(epilog="Example: esb subject find customer=4711")
def subject() -> None:
    """Find, export or erase the data of one person, named by a business key, or put it under a legal hold.

    Each command exits with 3 when a worker or node was not reached, and find and export also while an inbox has
    messages."""


def _find(file: Path | None, subject: str, also: Sequence[str] = ()) -> Found:
    """Finds one person's messages in the stores of all workers and nodes.

    The search is repeated until the stores give no new links to related messages. A single store has followed its links
    itself.
    """
    links = [f"origin:{uid}" for uid in also]
    for _ in range(MAX_ROUNDS):
        found = call_api(file, find_subject, SubjectRequest(subject=subject, links=links))
        if len(found["stores"]) == 1 or set(found["links"]) <= set(links):
            return {**found, "links": sorted({*links, *found["links"]})}
        links = sorted({*links, *found["links"]})
    raise CommandError("new messages of the subject keep arriving: try again later", 1)


def _require_all(*responses: Mapping[str, object]) -> None:
    """Ends with 3 when a worker or node is missing in one of the responses."""
    if missing := dict.fromkeys(line for response in responses for line in describe_absent(response)):
        raise CommandError(
            "\n".join(
                ["not complete: a worker or node was not reached. Repeat the command when these are back:", *missing]
            ),
            3,
        )


def _require_empty(inboxes: Sequence[Place]) -> None:
    """Exits with 3 if an inbox has messages, because they are in no store yet and were not searched."""
    if inboxes:
        lines = [f"{inbox['name']}: {inbox['what']}" for inbox in inboxes]
        raise CommandError(
            "\n".join(
                [
                    "not complete: some messages are in no store yet. Repeat the command when these inboxes are empty:",
                    *lines,
                ]
            ),
            3,
        )


@subject.command(epilog="Example: esb subject find customer=4711")
@_subject_argument
@config_option
@table_options
def find(subject: str, file: Path | None, as_json: bool) -> None:
    """List the messages of a subject, and say what an erasure would do."""
    found = _find(file, subject)
    print_response(found, as_json, _print_found)
    _require_all(found)
    _require_empty(found.get("inboxes", ()))


def _print_found(found: Found) -> None:
    rows = [
        [item["id"], item["route"], item["state"], "shared" if item["shared"] else "own", item["stays"]]
        for item in found["items"]
    ]
    print_table(rows, ["id", "route", "state", "whose", "stays because"])
    print_lines(_describe(found, "found", "would be dropped"), err=True)
    print_lines(found["holds"], prefix="! the subject is under the legal hold ", err=True)
    _print_unseen(found["not_seen"])


def _print_unseen(places: Sequence[Place]) -> None:
    print_lines((f"! not seen: {place['name']}: {place['what']}" for place in places), err=True)


def _describe(found: Found | ErasureReceipt, verb: str, dropped: str) -> list[str]:
    counts = found["counts"]
    things = [
        counted(counts["messages"], "own message"),
        counted(counts["shared"], "shared message"),
        counted(counts["held"], "held item"),
        counted(counts["sent_records"], "sent record"),
        f"the members of {counted(counts['groups'], 'group')}",
    ]
    lines = [f"{verb}: {', '.join(things)}"]
    for item in found["targets"]:
        if item["dropped"]:
            late = f". {item['queued']} of them may arrive all the same" if item["queued"] else ""
            lines.append(f"{dropped}: {counted(item['dropped'], 'delivery', 'deliveries')} to {item['target']}{late}")
    if counts["waiting"]:
        rest = "also found, and cannot be erased yet" if verb == "found" else "not erased yet"
        lines.append(f"{rest}: {counted(counts['waiting'], 'message')}, under a hold or needed by other people")
    if found["other_spellings"]:
        lines.append("! other messages have this value in other capitals. They count as another subject")
    return lines


@subject.command(epilog='Example: esb subject export customer=4711 --unmask --why "request of access"')
@_subject_argument
@unmask_option
@config_option
def export(subject: str, unmask: str | None, file: Path | None) -> None:
    """Print the subject's own messages as JSON, with their bodies and all that was sent.

    Messages that have other people's data too are only listed."""
    found = _find(file, subject)
    request = ExportRequest(subject=subject, links=found["links"], unmask=unmask)
    exported = call_api(file, export_subject, request)
    print_json(exported)
    _print_unseen(exported["not_seen"])
    _require_all(found, exported)
    _require_empty(exported.get("inboxes", ()))


@subject.command(epilog='Example: esb subject erase customer=4711 --reason "request 2026-14" --yes')
@_subject_argument
@click.option("--reason", "--why", "reason", default="", help=_REASON_HELP)
@click.option("--also", multiple=True, metavar="ID", help="Erase this message too, although it lacks the key.")
@click.option("--accept", multiple=True, metavar="PLACE", help="Accept what is left in this place of the receipt.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@config_option
@json_option
def erase(
    subject: str, reason: str, also: Sequence[str], accept: Sequence[str], yes: bool, file: Path | None, as_json: bool
) -> None:
    """Erase the messages of a subject for good, search all that is stored for its value, and print a receipt. Its open
    deliveries are dropped.

    Exits with 1 when the erasure is not complete. The bus accepts nothing while it rewrites its database."""
    if accept and not reason.strip():
        raise CommandError("nothing was erased: --accept needs a --reason", 2)
    found = _find(file, subject, also)
    if found["holds"]:
        reason = f"the subject is under the legal hold {', '.join(found['holds'])}"
        record_command(load_reachable_config(file)[0], REQUEST_REFUSED, "esb subject erase", reason)
        raise CommandError(f"C810 nothing is erased: {reason}", 1)
    if not yes:
        _confirm(found)
    request = SearchRequest(subject=subject, receipt=uuid4().hex[:12], reason=reason, accept=list(accept))
    erased = call_api(file, erase_subject, EraseRequest(**request, links=found["links"]))
    proof = _finish_search(file, request, erased)
    receipt: ErasureReceipt = {**erased, **proof}
    missing: list[str] = list(
        dict.fromkeys(line for response in (found, erased, proof) for line in describe_absent(response))
    )
    is_done = not (receipt["counts"]["waiting"] or receipt["not_purged"])
    is_closed = is_done and not (missing or proof["remains"])
    state = "not complete" if not is_closed else "closed with exceptions" if proof["accepted"] else "complete"
    is_complete: bool = is_closed and not proof["accepted"]
    result = {**receipt, "missing": missing, "complete": is_complete}
    print_response(result, as_json, lambda _: _print_receipt(receipt, missing, state))
    _require_all(found, erased, proof)
    if not is_done:
        raise CommandError("not complete yet: the running bus finishes it as soon as it can. See esb subject holds", 1)
    if proof["remains"]:
        options = " ".join(f"--accept {item['name']}" for item in proof["remains"])
        advice = f"Erase a message with --also ID, or accept what is left with a --reason and {options}"
        raise CommandError(f"C812 not complete: the value is left, or a place was not searched. {advice}", 1)


def _finish_search(file: Path | None, request: SearchRequest, last: Proof) -> Proof:
    """Repeats the request until the search for what is left has ended, and returns the result. A large store needs
    several requests.
    """
    while not last["is_searched"]:
        print_line("the messages are erased. The search for what is left goes on", err=True)
        last = call_api(file, search_subject, request)
    return last


def _confirm(found: Found) -> None:
    print_lines(_describe(found, "found", "would be dropped"), err=True)
    _print_unseen(found["not_seen"])
    if not can_ask():
        raise CommandError(
            "nothing was erased: there is no terminal to ask on. Add --yes to erase without a question", 2
        )
    if not click.confirm("Erase this for good?", err=True):
        raise CommandError("nothing was erased", 1)


def _print_receipt(receipt: ErasureReceipt, missing: Sequence[str], state: str) -> None:
    print_line(f"receipt {receipt['receipt']}: erasure of a subject by {receipt['key']}, {state}")
    print_line(f"at {receipt['erased_at']} by {receipt['actor']}, in {', '.join(receipt['stores'])}")
    lines = _describe(receipt, "erased", "dropped")
    lines += [f"  {item['id']} of {item['route']}: {item['stays']}" for item in receipt["items"] if item["stays"]]
    if receipt["journal_records"]:
        lines.append(f"the value is removed from {counted(receipt['journal_records'], 'record')} of the audit log")
    lines += [f"still in the files of {text}" for text in receipt["not_purged"]]
    for title, places in (("left or not searched:", receipt["remains"]), ("accepted:", receipt["accepted"])):
        lines += [title, *map(_describe_remainder, places)] if places else []
    if receipt["labels"]:
        lines.append(f"the value is short, so it was searched only behind the names {receipt['labels']}")
    lines += ["not reached:", *(f"  {text}" for text in missing)]
    print_lines([*lines, *(f"  {place['name']}: {place['what']}" for place in receipt["not_reached"])])


def _describe_remainder(place: Remainder) -> str:
    details = "".join(f"; {', '.join(texts)}" for texts in (place["columns"], place["examples"]) if texts)
    return f"  {place['name']} ({place['count']}): {place['what']}{details}"


@subject.command(epilog="Example: esb subject keys customer")
@click.argument("name", metavar="NAME")
@config_option
@json_option
def keys(name: str, file: Path | None, as_json: bool) -> None:
    """Compute a business key for the messages that were stored before their route had it."""
    response = call_api(file, save_keys, KeysRequest(name=name))
    count = counted(sum(response["saved"].values()), "message")
    print_response(response, as_json, lambda _: print_line(f"the keys of {count} are computed"))
    _print_unseen(response["not_seen"])
    _require_all(response)


@subject.command(epilog='Example: esb subject hold customer=4711 --name case-12 --reason "lawsuit"')
@click.argument("subject", metavar="[NAME=VALUE]", required=False)
@click.option("--route", metavar="NAME", help="Hold all messages of this route, in place of a subject.")
@click.option("--name", required=True, help="The name of the hold, such as the number of a case.")
@click.option("--reason", "--why", "reason", required=True, help=_REASON_HELP)
@config_option
@table_options
def hold(subject: str | None, route: str | None, name: str, reason: str, file: Path | None, as_json: bool) -> None:
    """Place a legal hold: no erasure, retention or space limit deletes these messages, nor those that come later."""
    request = HoldRequest(subject=subject, route=route, name=name, reason=reason)
    response = call_api(file, place_hold, request)
    _print_unseen(response["not_seen"])
    _show_holds(response, as_json)
    if subject and not as_json and not any(item["messages"] for item in response["holds"] if item["name"] == name):
        print_line("! the hold covers no message yet: check the value and its capitals with esb subject find", err=True)


@subject.command(epilog="Example: esb subject holds")
@config_option
@table_options
def holds(file: Path | None, as_json: bool) -> None:
    """List the legal holds, and the erasures that are not complete. Exits with 1 when a store lacks a hold."""
    response = call_api(file, list_holds)
    _show_holds(response, as_json)


def _show_holds(response: Holds, as_json: bool) -> None:
    print_response(response, as_json, _print_holds)
    _require_all(response)
    if partial := [item["name"] for item in response["holds"] if item["stores"] < response["stores"]]:
        raise CommandError(f"a worker or node lacks the hold {', '.join(partial)}: place or release it again", 1)


def _print_holds(response: Holds) -> None:
    columns: Final = ("name", "on", "messages", "since", "actor", "why")
    print_table([[item[name] for name in columns] for item in response["holds"]], [*columns[:4], "who", "why"])
    for item in response["erasures"]:
        waits = counted(item["messages"], "message") if item["messages"] else "the purge of the files"
        print_line(f"the erasure with the receipt {item['name']} waits for {waits}")


@subject.command(epilog='Example: esb subject release case-12 --reason "the case is closed"')
@click.argument("hold", metavar="HOLD")
@click.option("--reason", "--why", "reason", required=True, help="The reason, which the audit log records.")
@config_option
@json_option
def release(hold: str, reason: str, file: Path | None, as_json: bool) -> None:
    """End a legal hold. Retention and waiting erasures then delete its messages."""
    response = call_api(file, release_hold, ReleaseHoldRequest(name=hold, reason=reason))
    print_response(response, as_json, lambda result: print_line(f"released: {result['released']}"))
    _require_all(response)
