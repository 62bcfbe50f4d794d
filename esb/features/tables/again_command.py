"""`esb tables replay --delivered`: processes the messages again that a change of a table affects, as the page does."""

import secrets
from pathlib import Path

from esb.cli.bus_config import find_bus
from esb.cli.client import call_api
from esb.cli.output import print_with_next
from esb.cli.terminal import print_line
from esb.features.replay.again.command import bind_to_preview, is_start_needed, print_preview, read_preview, shown_limit
from esb.features.replay.consent import confirm_doubles
from esb.features.tables.responses import replay_prefix
lazy from esb.features.tables.delivered import preview_after_change, process_after_change
lazy from esb.features.tables.requests import ProcessAfterChangeRequest


def process_change_again(
    file: Path | None,
    as_json: bool,
    dry_run: bool,
    overwrite: bool,
    replace_edits: bool,
    reason: str | None,
    table: str,
    change: str,
    **period: str | None,
) -> None:
    """Prints what the change makes different or missing, and starts the replay that sends it.

    The command does not follow the replay, because an editor of a table may lack the right to see replays.
    """
    config, _ = find_bus(file)
    fields = {
        "table": table,
        "change": change,
        **period,
        "overwrite": overwrite or None,
        "replace_edits": replace_edits,
    }
    preview = read_preview(config, fields, shown_limit(as_json), preview_after_change)
    if not as_json:
        print_preview(preview)
    if dry_run or not is_start_needed(config, preview):
        print_with_next({**preview, "next": "esb status", "replay": None}, as_json, lambda _: None)
        return
    confirm_doubles(preview["effects"])
    name = replay_prefix(change) + secrets.token_hex(4)
    request = ProcessAfterChangeRequest(
        table=table, change=change, name=name, since=period["since"], until=period["until"]
    )
    request |= {"reason": reason or "", "keep_newer": not overwrite, "replace_edits": replace_edits}
    bind_to_preview(request, preview)
    started = call_api(config, process_after_change, request, local=False)
    response = {**preview, "next": started["next"], "replay": started}
    print_with_next(response, as_json, lambda _: print_line(f"replay {name} sends them, and stops if one fails"))
