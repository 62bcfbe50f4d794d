"""`export` and `edit`: writes the bodies of dead letters to files, and replaces them."""

import base64
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Literal, TypedDict, get_args

import click
import msgspec

from esb.admin.api.merge_rules import merge_values
from esb.admin.held.body_editing import readable_text, release_body
from esb.admin.plain_values import body_bytes
from esb.admin.repair.effect_words import describe_effects
from esb.cli.client import call_api
from esb.cli.monitoring.status_problems import STATE_OF_KIND
from esb.cli.options import config_option, json_option, unmask_option
from esb.cli.output import CommandError, print_with_next
from esb.cli.repair.selection import (
    is_single_id,
    kind_option,
    read_dead_letters,
    require_selection,
    seen_option,
    selection_options,
)
from esb.cli.terminal import escape_document, print_line, print_lines, print_text
from esb.redaction import printable
lazy from esb.admin.held import dead_letter_commands
lazy from esb.admin.held.dead_letter_commands import Edited
lazy from esb.admin.held.dead_letter_details import Destination, HeldDetails
lazy from esb.admin.request_types import EditRequest
lazy from esb.admin.serializers import BodyJson
lazy from esb.admin.store.message_queries import HeldKind

_NEEDS_PAYLOADS = "this needs the right to see payloads: payloads = true in [user.NAME]"
Form = Literal["original", "failing", "release"]


@click.command("export", epilog="Example: esb held export ID > order.xml; esb held export --all -o held")
@selection_options
@kind_option
@click.option("-o", "--output", default="-", help="The output file. For several items: a folder, with one file per ID.")
@click.option(
    "--as",
    "form",
    type=click.Choice(get_args(Form)),
    default="original",
    help="The bytes as received, at the failing step, or as a release sends them (for editing).",
)
@unmask_option
@config_option
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print one line of JSON for each item, with all details and the complete body.",
)
def export_held(
    file: Path | None, as_json: bool, output: str, form: Form, unmask: str | None, kind: HeldKind, **selection: Any
) -> None:
    """Export the bodies of items. One body goes to standard output or a file, and several go into a folder. If a
    body has hidden values, add --unmask."""
    require_selection(selection)
    if output == "-" and not (as_json or is_single_id(selection)):
        raise click.UsageError("several items need a folder (-o FOLDER), or --json for one line each")
    found = read_dead_letters(file, kind, selection, whole=True, unmask=unmask)
    count, gone = (
        _write_lines(found, output)
        if as_json
        else _write_files(found, output, form, folder=not is_single_id(selection))
    )
    if not count + gone:
        raise CommandError(f"no selected item is {STATE_OF_KIND[kind]}", 1)
    if gone:
        raise CommandError(
            f"{gone} of {count + gone} items have no {form} bytes: they are pruned, or the bus must run to read them",
            1,
        )
    if output != "-":
        print_line(f"{count} exported to {output}", err=True)


def _write_lines(found: Iterator[HeldDetails], output: str) -> tuple[int, int]:
    count = 0
    with click.open_file(output, "wb") as stream:
        for item in found:
            stream.write(escape_document(msgspec.json.encode(item, enc_hook=str).decode()).encode() + b"\n")
            count += 1
    return count, 0


def _write_files(found: Iterator[HeldDetails], output: str, form: Form, *, folder: bool) -> tuple[int, int]:
    """Writes the body of each held item to a file.

    Returns how many were written, and how many items have no such body.
    """
    count = missing = 0
    path = Path(output)
    if folder:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    for item in found:
        body = release_body(item) if form == "release" else item[form]
        if body is None:
            missing += 1
            continue
        if body.get("withheld"):
            raise CommandError(f"C403 {item['id']} is not exported: {_NEEDS_PAYLOADS}", 1)
        if body.get("masked"):
            raise CommandError(f'{item["id"]} has hidden values. To export them too, add --unmask --why "..."', 1)
        count += 1
        if output == "-" and os.isatty(1):
            print_text(body_text(body))
        else:
            with click.open_file(str(path / item["id"]) if folder or path.is_dir() else output, "wb") as stream:
                stream.write(body_bytes(body))
    return count, missing


def body_text(body: BodyJson | None) -> str:
    """A body in a response as text for a terminal, with control characters escaped."""
    if body is None:
        return "(not available: it is pruned, or the bus must run to read it)"
    text = readable_text(body)
    return "\n".join(printable(line) for line in text.removesuffix("\n").split("\n"))


class EditedFolder(TypedDict):
    """The numbers of the items whose file in a folder differs, is equal, or is missing."""

    edited: int
    unchanged: int
    absent: int
    warnings: list[str]
    next: str


@click.command("edit", epilog="Example: esb held edit ID corrected.json")
@selection_options
@seen_option
@kind_option
@click.argument("body", type=click.Path(exists=True, allow_dash=True))
@click.option("--reason", "--why", "reason", help="The reason; it is stored with your name.")
@config_option
@json_option
def edit_held(
    body: str, reason: str | None, seen: str | None, file: Path | None, as_json: bool, kind: HeldKind, **selection: Any
) -> None:
    """Correct an item: replace its body with a file. esb keeps the original. To correct several items, pass
    the folder that `export --as release -o FOLDER` has written."""
    require_selection(selection)

    def edit(name: str, data: bytes, other: bool) -> Edited:
        body = base64.b64encode(data).decode()
        request = EditRequest(kind=kind, id=name, body=body, reason=reason or "", seen=seen, other=other)
        return call_api(file, dead_letter_commands.edit_held, request)

    response: Edited | EditedFolder
    if Path(body).is_dir():
        items = read_dead_letters(file, kind, selection, whole=False)
        response = _edit_all(items, Path(body), partial(edit, other=True))
    elif is_single_id(selection):
        with click.open_file(body, "rb") as stream:
            response = edit(selection["names"][0], stream.read(), other=False)
    else:
        raise click.UsageError("several items need a folder with one file per ID")
    destination = _find_destination(read_dead_letters(file, kind, selection, whole=False) if response["edited"] else ())
    print_with_next({**response, **destination}, as_json, _print_edited)


def _find_destination(items: Iterable[HeldDetails]) -> Destination:
    """Returns where a release would send the edited items."""
    found = [{"address": item["address"], "effects": item.get("effects", [])} for item in items if item["edited"]]
    if not found:
        return {"address": [], "effects": []}
    merged: Destination = merge_values(found, Destination)
    return merged


def _edit_all(items: Iterable[HeldDetails], folder: Path, edit: Callable[[str, bytes], Edited]) -> EditedFolder:
    """Replaces the bodies that differ from their files in the folder."""
    counts: EditedFolder = {"edited": 0, "unchanged": 0, "absent": 0, "warnings": [], "next": "esb held list"}
    for item in items:
        path = folder / item["id"]
        if path.is_file():
            response = edit(item["id"], path.read_bytes())
            counts["edited" if response["edited"] else "unchanged"] += 1
            counts["warnings"] += response.get("warnings", ())
        else:
            counts["absent"] += 1
    return counts


def _print_edited(response: Mapping[str, Any]) -> None:
    print_line(f"{response['edited']} edited")
    print_lines(describe_effects(response["effects"]), prefix="a release sends: ", err=True)
    print_lines(map(printable, response["address"]), prefix="address: ", err=True)
    for warning in dict.fromkeys(response.get("warnings", ())):
        print_line(f"! {warning}", err=True)
    if "unchanged" in response:
        print_line(f"{response['unchanged']} not changed, {response['absent']} without a file", err=True)
