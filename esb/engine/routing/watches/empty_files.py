"""Holds a file without rows where a list of records was expected, such as a nightly export that has only its header."""

from collections.abc import Mapping
from typing import Any, Final

from esb.config.contracts.waivers import RULE_PREFIX, waivers_of
from esb.engine.routing.compiled_route import CompiledRoute, all_recipients
from esb.engine.routing.purpose import PURPOSE
from esb.engine.routing.watches.list_watch import ListWatch
from esb.engine.store.records import file_name
from esb.errors import MessageError, Problem
from esb.message.bus_state import require_bus
from esb.message.message import Message

HAS_ROWS: Final = "has_rows"
_FILES_WITH_ROWS: Final = ("", "files with rows")
_FILES_WITHOUT_ROWS: Final = ("", "files without rows")


class EmptyFile(MessageError):
    """The error for a file without rows, in a route whose files have always had some."""

    code = "M289"


def check_whole_file(lists: ListWatch, route: CompiledRoute, message: Message) -> EmptyFile | None:
    """Checks whether a file that goes to a table without a split is unexpectedly empty, as `check_rows` does.

    A preview must not teach the route.
    """
    tree = None if message.origin is None else message.origin.tree
    rows = tree.get("rows") if isinstance(tree, dict) else tree
    if not (isinstance(rows, list) and file_name(message.source)) or PURPOSE.get().is_preview:
        return None
    require_bus()
    return check_rows(lists, route, message.source, len(rows))


def check_rows(lists: ListWatch, route: CompiledRoute, source: Mapping[str, Any], count: int) -> EmptyFile | None:
    """Returns the error for a file without rows, if its route updates records and has only had files with rows.

    Such a file would leave all records as they are, and look like a success. Any other file is remembered. A route has
    files without rows as a usual case if its first file was one, or if an operator has accepted one.
    """
    if not (file_name(source) and _updates_records(route)):
        return None
    with_rows = lists.partner(_FILES_WITH_ROWS)
    without_rows = lists.partner(_FILES_WITHOUT_ROWS)
    if count:
        with_rows.learn_response()
        return None
    is_accepted = any(waiver.rule == HAS_ROWS for waiver in waivers_of(source))
    if is_accepted or without_rows.has_responded or not with_rows.has_responded:
        without_rows.learn_response()
        return None
    text = (
        "the file has no rows, unlike all files before it, so nothing is updated. Ask for the whole file. "
        "If such files are usual here, send this one anyway. The route then accepts the later ones too"
    )
    return EmptyFile(text, errors=[Problem(EmptyFile.code, f"{RULE_PREFIX}{HAS_ROWS}")])


def _updates_records(route: CompiledRoute) -> bool:
    targets = [to.target for to in all_recipients(route.cases, route.always)]
    return any(target is not None and target.takes_repeats for target in targets)
