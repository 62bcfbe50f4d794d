"""Prints tables, drafts and their reviews for `esb tables`."""

from collections.abc import Sequence

from esb.admin.repair.effect_words import describe_effects
from esb.cli.output import print_table
from esb.cli.terminal import print_line, print_lines
from esb.errors import counted
from esb.features.tables.clash_words import describe_clash
from esb.features.tables.replaced_rows import replaced_rows_since
lazy from esb.features.tables.responses import (
    Affected,
    CellProblem,
    ChangeCounts,
    DraftJson,
    Edited,
    Finished,
    MissingRows,
    NamedMessage,
    Review,
    RowChange,
    Rows,
    TableHistory,
    TableList,
    TableOutcome,
)


def _count_changes(counts: ChangeCounts) -> int:
    return counts["added"] + counts["changed"] + counts["removed"] + counts["moved"]


def _format_counts(counts: ChangeCounts) -> str:
    return ", ".join(f"{count} {word}" for word, count in counts.items() if count) or "no row changed"


def _format_draft(draft: DraftJson) -> str:
    state = draft["state"] + (f", counts from {draft['at']}" if draft["at"] else "")
    who = ", ".join(draft["authors"])
    return f"draft {draft['id']} of {draft['table']} by {who}: {_format_counts(draft['counts'])} ({state})"


def _format_messages(named: Sequence[NamedMessage]) -> str:
    return ", ".join(item["name"] or item["id"] for item in named)


def print_tables(response: TableList) -> None:
    rows = [
        [item["name"], item["kind"], item["row_count"], " ".join(item["routes"]), " ".join(item["editors"])]
        for item in response["tables"]
    ]
    print_table(rows, ["table", "kind", "rows", "routes", "editors"])
    for item in response["tables"]:
        print_lines((_format_draft(draft) for draft in item["drafts"]), err=True)
        if item["in_store"]:
            print_line(f"! {item['file']} lacks applied changes: esb tables export", err=True)


def _format_row(number: int, id: int) -> str:
    """Formats a row's number, and adds its ID for `--row` if a draft has moved the row."""
    return str(number) if number == id else f"{number} (--row {id})"


def print_rows(response: Rows) -> None:
    rows = [[row["id"], *row["cells"], row["used"], row["last"]] for row in response["rows"]]
    print_table(rows, ["row", *(column["name"] for column in response["columns"]), "used", "last"])
    if (end := response["offset"] + len(rows)) < response["found"]:
        print_line(f"and {counted(response['found'] - end, 'more row', 'more rows')}: --offset {end}", err=True)
    _print_problems("error", response["errors"])
    _print_problems("warning", response.get("warnings", ()))


def print_missing(response: MissingRows) -> None:
    rows = [
        [
            item["table"],
            " ".join(map("=".join, item["cells"].items())),
            f"at least {item['count']}" if item["is_partial"] else item["count"],
            _format_messages(item["examples"]),
        ]
        for item in response["missing"]
    ]
    print_table(rows, ["table", "missing row", "messages", "examples"])


def _print_problems(severity: str, problems: Sequence[CellProblem]) -> None:
    for item in problems:
        place = [
            item["table"],
            f"row {_format_row(item['number'], item['row'])}" if item["row"] else "",
            item["column"],
        ]
        print_line(f"{severity}: {', '.join(filter(None, place))}: {item['text']}", err=True)


def _print_changes(columns: Sequence[str], changes: Sequence[RowChange], total: int = 0) -> None:
    for row in changes:
        cells = dict(zip(columns, row["cells"], strict=False))
        parts = [f'{name} "{text}" -> "{cells[name]}"' for name, text in row["before"].items()]
        parts = parts or [f'{name} "{text}"' for name, text in cells.items() if text]
        print_line(f"  {row['kind']} {row['key']}: {', '.join(parts)}")
    if total > len(changes):
        print_line(f"  and {total - len(changes)} more")


def print_edited(response: Edited | Review) -> None:
    print_line(_format_draft(response["draft"]))
    _print_problems("error", response["errors"])
    _print_problems("warning", response.get("warnings", ()))


def print_review(review: Review) -> None:
    draft = review["draft"]
    print_edited(review)
    for label in ("reason", "note"):
        if draft[label]:
            print_line(f"{label}: {draft[label]}")
    _print_changes(review["columns"], review["changes"], _count_changes(draft["counts"]))
    for reading in review.get("readings", ()):
        if reading["meaning"] and reading["cell"].strip():
            print_line(f'  {reading["column"]} "{reading["cell"]}" means: {reading["meaning"]}')
    for conflict in review["conflicts"]:
        print_line(f"! {conflict['text']}")
        _print_changes(review["columns"], conflict["changes"])
        print_lines(map(describe_clash, conflict["clashes"]), prefix="  ")
    for effect in review["effects"]:
        print_line(effect["text"])
        print_lines((_format_messages(effect["messages"]), *effect["details"]), prefix="  ")
    print_lines(review["summary"])
    for item in review["waiting"]:
        print_line(f"{counted(item['waiting'], 'delivery waits', 'deliveries wait')} for {item['target']}")


def print_outcome(outcome: TableOutcome) -> None:
    if outcome["draft"]:
        print_line(_format_draft(outcome["draft"]))
    elif outcome["change"]:
        print_line(f"change {outcome['change']} of {outcome['table']} is applied")
    else:
        print_line("the draft is discarded")
    print_lines(outcome["notes"])
    print_lines(outcome["warnings"], prefix="! ", err=True)


def print_question(response: TableHistory, change: str) -> None:
    """Asks whether the replaced rows were a mistake, and prints commands that compare the messages since then."""
    table = response["table"]
    if table["kind"] == "holidays" or not table["routes"]:
        return
    since = replaced_rows_since(response["history"], change)
    options = f" --since {since}" if since else ""
    print_line("were the old rows a mistake? Only then, an operator looks at the earlier messages:", err=True)
    for route in table["routes"]:
        print_line(f"  esb messages replay --route {route}{options} --process-again --diff", err=True)
    print_line("  An editor finds them on the web page, in the history of the table.", err=True)


def print_finished(response: Finished) -> None:
    print_lines(response["notes"] or ["nothing was left to do"])


def print_history(response: TableHistory) -> None:
    for item in response["history"]:
        who = ", ".join(item["authors"]) + (f", approved by {item['approver']}" if item["approver"] else "")
        state = " (rolled back)" if item["is_rolled_back"] else ""
        print_line(f"{item['id']}  {item['at']}  by {who}: {item['reason']}{state}")
        _print_changes(item["columns"], item["changes"], _count_changes(item["counts"]))


def print_affected(response: Affected) -> None:
    print_line(f"waiting deliveries with old values: {response['outdated']}")
    print_lines(response["notes"], prefix="  ")
    print_line(f"held messages that would be different: {response['held']}")
    print_lines(describe_effects(response["effects"]), prefix="  ")
    if response["examples"]:
        print_line(f"  {_format_messages(response['examples'])}")
