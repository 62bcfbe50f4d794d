"""`esb tables`: shows and changes the tables of a running bus, as the page does."""

import base64
import shlex
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import redirect_stdout, suppress
from pathlib import Path
from typing import Any, BinaryIO, Final, Unpack

import click

from esb.admin.endpoints.declarations import Handler
from esb.cli.bus_config import load_reachable_config
from esb.cli.client import call_api
from esb.cli.options import combine_options, config_option, table_options
from esb.cli.output import CommandError, print_next, print_paths, print_response
from esb.cli.repair.selection import check_later, seen_option
from esb.cli.terminal import print_line
from esb.config.durable_write import write_whole
from esb.config.stored_tables import StoredTable, read_all_stored, version_of
from esb.features.tables import output
lazy from esb.config.locations import rejection_reason
lazy from esb.config.model import Config
lazy from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
lazy from esb.features.tables.aftermath import replay_affected, show_affected, update_affected
lazy from esb.features.tables.again_command import process_change_again
lazy from esb.features.tables.applying import approve_draft, discard_draft, reject_draft, submit_draft
lazy from esb.features.tables.deciding import accept_file, restore_changes
lazy from esb.features.tables.editing import edit_table, merge_draft, undo_change
lazy from esb.features.tables.held_items import list_missing
lazy from esb.features.tables.requests import (
    AffectedRequest,
    DecisionRequest,
    DownloadRequest,
    EditRequest,
    HistoryRequest,
    MergeRequest,
    MissingRequest,
    ReplayAffectedRequest,
    ReviewRequest,
    RowsRequest,
    SubmitRequest,
    UndoRequest,
)
lazy from esb.features.tables.responses import (
    Edited,
    Finished,
    Review,
    TableOutcome,
)
lazy from esb.features.tables.review import review_draft
lazy from esb.features.tables.views import download_table, list_tables, show_history, show_rows

_REASON_HELP: Final = "The reason; stored with your name."
_reason_option = click.option("--why", "--reason", "reason", help=_REASON_HELP)
_draft_option = click.option("--draft", help="Use this draft in place of the applied rows.")
_revision_option = click.option("--revision", type=int, help="Only if the draft still has this revision.")
_yes_option = click.option("--yes", is_flag=True, help="Do not ask.")


@click.group(invoke_without_command=True, epilog="Example: esb tables")
@config_option
@table_options
@click.pass_context
def tables(context: click.Context, file: Path | None, as_json: bool) -> None:
    """List routing tables, decision tables, lookups and holidays, with their drafts."""
    if context.invoked_subcommand is None:
        found = _call(file, list_tables)
        print_response(found, as_json, output.print_tables)
        if found["tables"]:
            _suggest("show", found["tables"][0]["name"])


def _subcommand(example: str) -> Callable[[Callable[..., None]], click.Command]:
    """Returns a decorator that declares a subcommand of `esb tables`. Its name is the example's first word."""
    declare = tables.command(example.split()[0], epilog=f"Example: esb tables {example}")
    return lambda function: declare(config_option(table_options(function)))


def _call[Request: Mapping[str, object], Response](
    file: Path | None, handler: Handler[Request, Response], request: Request | None = None
) -> Response:
    return call_api(file, handler, request, local=False)


def _suggest(*words: object) -> None:
    print_next({"next": shlex.join(["esb", "tables", *map(str, words)])})


def _find_revision(file: Path | None, draft: str, revision: int | None) -> int:
    """The given revision of a draft, or else its present one. Ends with 1 if there is no such draft."""
    for table in _call(file, list_tables)["tables"]:
        for item in table["drafts"]:
            if item["id"] == draft:
                return item["revision"] if revision is None else revision
    raise CommandError(f'there is no draft "{draft}". To list the drafts: esb tables', 1)


def _report_edit(edited: Edited, as_json: bool) -> None:
    print_response(edited, as_json, output.print_edited)
    if edited["errors"]:
        _suggest("show", edited["draft"]["table"], "--draft", edited["draft"]["id"], "--only", "errors")
        raise click.exceptions.Exit(1)
    _suggest("review", edited["draft"]["id"])


@_subcommand("show plants.csv Hamburg")
@click.argument("table")
@click.argument("words", nargs=-1)
@_draft_option
@click.option("--only", type=click.Choice(["changed", "errors"]), help="Only these rows of the draft.")
@click.option("--offset", type=click.IntRange(0), help="Skip this number of rows.")
@click.option("--limit", type=click.IntRange(1), default=100, help="The maximum number of rows (default 100).")
def show(words: Sequence[str], file: Path | None, as_json: bool, **request: Unpack[RowsRequest]) -> None:
    """Show the rows that have all WORDS, and how often each was used."""
    response = _call(file, show_rows, RowsRequest({**request, "q": " ".join(words)}))
    print_response(response, as_json, output.print_rows)


@_subcommand("missing plants.csv")
@click.argument("table")
def missing(table: str, file: Path | None, as_json: bool) -> None:
    """List the rows that held messages lack. Applying such a row releases its messages."""
    response = _call(file, list_missing, MissingRequest(table=table))
    print_response(response, as_json, output.print_missing)


def _save(content: bytes, path: Path) -> str:
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_whole(path.resolve(), content)
    except OSError as error:
        raise CommandError(f"{path} cannot be written: {error.strerror}. Name another path", 1) from error
    return str(path)


@_subcommand("download plants.csv plants.xlsx")
@click.argument("table")
@click.argument("path", type=click.Path(dir_okay=False, path_type=Path))
@_draft_option
def download(path: Path, file: Path | None, as_json: bool, **request: Unpack[DownloadRequest]) -> None:
    """Write a table for a spreadsheet: as a workbook if PATH ends with .xlsx, else as CSV."""
    if path.exists():
        raise CommandError(f"{path} exists. Remove it, or name another file", 1)
    request["format"] = "xlsx" if path.suffix.lower() == ".xlsx" else "csv"
    found = _call(file, download_table, request)
    print_response({"files": [_save(base64.b64decode(found["content"]), path)]}, as_json, print_paths)


def _read_unexported(file: Path | None, config: Config) -> dict[str, StoredTable]:
    """Returns the changed tables that are only in the store, because their files are read-only.

    For a stopped bus, these are the tables that its next start would read.
    """
    try:
        items = [item for item in _call(file, list_tables)["tables"] if item["in_store"]]
    except CommandError as error:
        if error.exit_code == 3 and not rejection_reason(config.file):
            found = read_all_stored(config.data_folder)
            if found:
                return found
        raise

    def fetch(name: str) -> bytes:
        return base64.b64decode(_call(file, download_table, DownloadRequest(table=name, format="file"))["content"])

    return {item["name"]: StoredTable(item["replaces"], fetch(item["name"])) for item in items}


@_subcommand("export ../checkout")
@click.argument("folder", required=False, type=click.Path(file_okay=False, path_type=Path))
def export(folder: Path | None, file: Path | None, as_json: bool) -> None:
    """Write the tables whose changes are only in the store: into the configuration's folder, or a copy of it."""
    config = load_reachable_config(file)[0]
    written: list[str] = []
    for name, table in _read_unexported(file, config).items():
        path = (folder or config.folder) / LOOKUPS_FOLDER / name
        if path.is_file() and version_of(path.read_bytes()) not in (*table.replaces, version_of(table.content)):
            raise CommandError(
                f"{path} has another change. Export into an empty folder, and compare the files",
                1,
            )
        written.append(_save(table.content, path))
    print_response({"files": written}, as_json, print_paths)
    if not written:
        print_line("nothing to export: the files have all changes", err=True)


def _parse_edit(cells: Sequence[str], row: int | None, before: int | None, op: str | None) -> dict[str, Any]:
    """Turns the options of `esb tables edit` into one edit. Raises UsageError if they describe none, or two."""
    if wrong := [cell for cell in cells if "=" not in cell]:
        raise click.UsageError(f'"{wrong[0]}" is not COLUMN=TEXT')
    op = op or ("set" if row else "put")
    fields = {"cells": dict(cell.split("=", 1) for cell in cells), "row": row, "before": before}
    given = {name: value for name, value in fields.items() if value}
    needed = {"set": {"row", "cells"}, "remove": {"row"}, "move": {"row"}}.get(op, {"cells"})
    if given.keys() - ({"before"} if op in ("insert", "move") else set()) != needed:
        raise click.UsageError(
            "these options describe no single edit. To set cells, give COLUMN=TEXT alone, with --row N or with --add. "
            "To remove or move a row, give --row N with --remove or --move"
        )
    return {"op": op, **given}


@_subcommand("edit plants.csv code=HH plant=1100")
@click.argument("table")
@click.argument("cells", nargs=-1)
@click.option("--row", type=click.IntRange(1), help="The row, as `esb tables show` numbers it.")
@click.option("--add", "op", flag_value="insert", help="Add a row.")
@click.option("--remove", "op", flag_value="remove", help="Remove the row.")
@click.option("--move", "op", flag_value="move", help="Move the row.")
@click.option("--before", type=click.IntRange(1), help="With --add or --move: before this row, not at the end.")
@_draft_option
@_revision_option
def edit(table: str, draft: str | None, revision: int | None, file: Path | None, as_json: bool, **change: Any) -> None:
    """Change one row in a draft. CELLS are COLUMN=TEXT. Without --row, the row with this key is changed or added."""
    _edit_draft(file, as_json, EditRequest(table=table, edits=[_parse_edit(**change)]), draft, revision)


def _edit_draft(
    file: Path | None, as_json: bool, request: EditRequest, draft: str | None, revision: int | None
) -> None:
    if draft:
        request |= {"draft": draft, "revision": _find_revision(file, draft, revision)}
    _report_edit(_call(file, edit_table, request), as_json)


@_subcommand("upload plants.csv plants.xlsx")
@click.argument("table")
@click.argument("path", type=click.File("rb"))
@click.option("--draft", help="Replace the rows of this draft, and make no new one.")
def upload(table: str, path: BinaryIO, draft: str | None, file: Path | None, as_json: bool) -> None:
    """Make a draft with all rows of a CSV file or a workbook."""
    content = base64.b64encode(path.read()).decode()
    _edit_draft(file, as_json, EditRequest(table=table, upload=content), draft, None)


def _stop_if_blocked(found: Review) -> None:
    if any(conflict["blocks"] for conflict in found["conflicts"]):
        _suggest("merge", found["draft"]["id"], "--against", found["against"])
    if not found["can_apply"]:
        raise CommandError("the draft cannot be applied as it is", 1)


@_subcommand("review DRAFT")
@click.argument("draft")
@click.option("--last", type=click.IntRange(0), help="The number of recent messages to test.")
@click.option("--limit", type=click.IntRange(1), help="The maximum number of changed rows to show.")
def review(file: Path | None, as_json: bool, **request: Unpack[ReviewRequest]) -> None:
    """Show the changed cells of a draft, its conflicts, and its effect on recent messages."""
    found = _call(file, review_draft, request)
    print_response(found, as_json, output.print_review)
    _stop_if_blocked(found)
    if found["draft"]["state"] != "scheduled":
        verb = "apply" if found["draft"]["state"] == "open" else "approve"
        _suggest(verb, request["draft"], "--revision", found["draft"]["revision"], "--why", "REASON")


def _confirm(file: Path | None, draft: str, revision: int | None, question: str) -> int:
    """Shows the review of a draft, and asks the user to confirm. Returns the revision that the person has seen."""
    found = _call(file, review_draft, ReviewRequest(draft=draft))
    with redirect_stdout(sys.stderr):
        print_response(found, False, output.print_review)
    _stop_if_blocked(found)
    if not sys.stdin.isatty():
        raise CommandError("nothing was done: without a terminal, confirm with --yes", 2)
    click.confirm(question, abort=True, err=True)
    return int(found["draft"]["revision"]) if revision is None else revision


def _decide(
    verb: str,
    handler: Handler[SubmitRequest, TableOutcome],
    *,
    file: Path | None,
    as_json: bool,
    yes: bool = True,
    **request: Unpack[SubmitRequest],
) -> None:
    """Posts an action such as apply or reject for a draft, and prints the outcome. Asks first unless `yes`."""
    if not yes:
        request["revision"] = _confirm(file, request["draft"], request["revision"], f"{verb.capitalize()} this change?")
    request["revision"] = _find_revision(file, request["draft"], request["revision"])
    _report_outcome(file, _call(file, handler, request), as_json)


def _report_outcome(file: Path | None, outcome: TableOutcome, as_json: bool) -> None:
    print_response(outcome, as_json, output.print_outcome)
    if outcome["state"] == "applied" and not as_json:
        print_line("done: new messages use the new rows", err=True)
        with suppress(CommandError):  # the change is applied, also if no hint can be given
            found = _call(file, show_history, HistoryRequest(table=outcome["table"]))
            output.print_question(found, outcome["change"])
            left = _call(file, show_affected, AffectedRequest(table=outcome["table"], change=outcome["change"]))
            if left["held"] or left["outdated"]:
                _suggest("replay", outcome["table"], outcome["change"], "--dry-run")


@_subcommand('apply DRAFT --why "Hamburg has moved" --update')
@click.argument("draft")
@click.option("--why", "--reason", "reason", required=True, help=_REASON_HELP)
@click.option("--at", help="The time at which the change takes effect (default now).")
@click.option("--update", is_flag=True, help="Also update the deliveries that wait.")
@_revision_option
@_yes_option
def apply(**options: Any) -> None:
    """Apply a draft, or send it for approval. Only its table changes."""
    _decide("apply", submit_draft, **options)


@_subcommand("approve DRAFT")
@click.argument("draft")
@_reason_option
@_revision_option
@_yes_option
def approve(**options: Any) -> None:
    """Approve the draft of another person. It is applied now, or at its time."""
    _decide("approve", approve_draft, **options)


@_subcommand('reject DRAFT --why "wrong plant"')
@click.argument("draft")
@_reason_option
@_revision_option
def reject(**options: Any) -> None:
    """Send back or withdraw a draft that waits for approval or for its time."""
    _decide("reject", reject_draft, **options)


@_subcommand("discard DRAFT")
@click.argument("draft")
@_revision_option
def discard(**options: Any) -> None:
    """Delete a draft."""
    _decide("discard", discard_draft, **options)


@_subcommand("merge DRAFT --prefer draft")
@click.argument("draft")
@click.option("--prefer", type=click.Choice(["draft", "other"]), help="The side that wins each clash.")
@click.option("--against", help="Refuse if the table has changed again since the review that printed this value.")
@_revision_option
def merge(file: Path | None, as_json: bool, **request: Unpack[MergeRequest]) -> None:
    """Combine a draft with the changes that were applied, or made in the file, since it began."""
    request["revision"] = _find_revision(file, request["draft"], request["revision"])
    _report_edit(_call(file, merge_draft, request), as_json)


@_subcommand("history plants.csv")
@click.argument("table")
@click.option("--limit", type=click.IntRange(1), help="The maximum number of changes to list.")
def history(file: Path | None, as_json: bool, **request: Unpack[HistoryRequest]) -> None:
    """List the changes of a table, with who edited and who approved."""
    response = _call(file, show_history, request)
    print_response(response, as_json, output.print_history)
    if response["table"]["undecided"]:
        _suggest("restore", response["table"]["name"])


@_subcommand("undo plants.csv CHANGE")
@click.argument("table")
@click.argument("change")
@click.option("--key", help="Undo only the row with this key.")
@click.option("--column", help="Undo only the cells of this column.")
def undo(file: Path | None, as_json: bool, **request: Unpack[UndoRequest]) -> None:
    """Make a draft that undoes a change in the history."""
    _report_edit(_call(file, undo_change, request), as_json)


_deployment_option = click.option(
    "--deployment",
    metavar="ID",
    help="Only if the table still has this `deployment`, as in `history --json`.",
)


@_subcommand("restore plants.csv")
@click.argument("table")
@_deployment_option
@_reason_option
def restore(file: Path | None, as_json: bool, **request: Unpack[DecisionRequest]) -> None:
    """Restore the edits that a deployed file lacks. The other rows of the file stay."""
    outcome = _call(file, restore_changes, request)
    _report_outcome(file, outcome, as_json)


@_subcommand("accept plants.csv")
@click.argument("table")
@_deployment_option
@_reason_option
def accept(file: Path | None, as_json: bool, **request: Unpack[DecisionRequest]) -> None:
    """Accept a deployed file, and give up the edits that it lacks."""
    outcome = _call(file, accept_file, request)
    _report_outcome(file, outcome, as_json)


def _follow_up(
    verb: str, file: Path | None, as_json: bool, dry_run: bool, **request: Unpack[ReplayAffectedRequest]
) -> None:
    """Updates or replays the undelivered messages that a change of a table alters, or only counts them."""
    if dry_run:
        table = request["table"]
        change = request["change"]
        response = _call(file, show_affected, AffectedRequest(table=table, change=change))
        print_response(response, as_json, output.print_affected)
        if not as_json and (response["held"] if verb == "replay" else response["outdated"]):
            seen = ("--seen", response["seen"]) if verb == "replay" else ()
            _suggest(verb, table, change, "--configuration", response["configuration"][:12], *seen)
    else:
        handler = replay_affected if verb == "replay" else update_affected
        finished: Finished = _call(file, handler, request)
        print_response(finished, as_json, output.print_finished)
        check_later(finished)


_change_options = combine_options(
    click.argument("table"),
    click.argument("change"),
    click.option("--dry-run", is_flag=True, help="Only count them."),
    click.option("--configuration", metavar="HASH", help="Only if the configuration of the dry run still runs."),
)


@_subcommand("update plants.csv CHANGE")
@_change_options
@_reason_option
def update(**options: Any) -> None:
    """Update the waiting deliveries that a change alters."""
    _follow_up("update", **options)


@_subcommand("replay plants.csv CHANGE")
@_change_options
@seen_option
@click.option("--delivered", is_flag=True, help="Instead process the earlier messages again.")
@click.option("--overwrite", is_flag=True, help="With --delivered: also send what a newer value has replaced.")
@click.option("--replace-edits", is_flag=True, help="With --delivered: also replace what was corrected by hand.")
@click.option("--since", help="With --delivered: only messages accepted from this time on, such as 3d.")
@click.option("--until", help="With --delivered: only messages accepted up to this time.")
@_reason_option
def replay(delivered: bool, overwrite: bool, since: str | None, until: str | None, **options: Any) -> None:
    """Replay the held items that a change alters."""
    if delivered:
        if any([options.pop("seen"), options.pop("configuration")]):
            raise click.UsageError("--delivered makes its own preview, so it takes neither --seen nor --configuration")
        process_change_again(overwrite=overwrite, since=since, until=until, **options)
    elif options.pop("replace_edits") or overwrite:
        raise click.UsageError(f"{'--overwrite' if overwrite else '--replace-edits'} needs --delivered")
    elif since or until:
        raise click.UsageError("--since and --until need --delivered")
    else:
        _follow_up("replay", **options)
