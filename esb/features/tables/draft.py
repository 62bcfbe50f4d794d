"""The draft of a table, and how it is saved in the store."""

import asyncio
from collections.abc import Iterable
from functools import cached_property
from typing import Final, Literal
from weakref import WeakKeyDictionary

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import NotFound
from esb.admin.request_types import ActingUser
from esb.admin.serializers import format_time
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.features.drafts import queries
from esb.features.tables.changes import TableConflict
from esb.features.tables.history import Decision
from esb.features.tables.responses import CellProblem, ChangeCounts, DraftJson, DraftState
from esb.features.tables.rights import may_approve, open_table
from esb.features.tables.table import Row, Table, search_texts
from esb.message.caches import SizedCache
from esb.message.csv.column_names import spell_columns

_OUTDATED: Final = "the draft was changed meanwhile, or its revision was not named. Review it again"


Upload = Literal["", "current", "merged", "outdated", "unknown"]
"""How the upload of a draft stood to the table: it was of the running version, of an older one whose later changes were
merged into it, of an older one that is no longer stored, or it named no version."""


class TableDraft(Struct, frozen=True, kw_only=True):
    """An edit of a table that is not applied yet, with its approval state.

    `base` is the version of the table that it changes, `disk` a version of the file that was merged into it.
    `submitter` is the user who asked to apply it. With `has_failed` it could not be applied at its time.
    """

    id: str
    table: str
    base: str
    counts: ChangeCounts
    revision: int = 0
    disk: str = ""
    state: DraftState = "open"
    authors: list[str] = []
    edited: float = 0.0
    error_count: int = 0
    undoes: str = ""
    reason: str = ""
    at: float | None = None
    update: bool = False
    submitter: str = ""
    submitter_role: str = ""
    approver: str = ""
    note: str = ""
    has_failed: bool = False
    upload: Upload = ""
    decision: Decision = ""

    @property
    def replaces_file(self) -> bool:
        """Whether applying the draft overwrites or settles the file on disk, even if no running row changes."""
        return bool(self.decision) or self.disk not in ("", self.base)

    def reopened(self, note: str = "") -> TableDraft:
        """The draft without its submission and approval."""
        return replace(self, state="open", approver="", submitter="", at=None, note=note, has_failed=False)

    def with_author(self, name: str) -> TableDraft:
        return replace(self, authors=list(dict.fromkeys([*self.authors, name])))


class DraftRows(Struct, frozen=True, dict=True):
    """The rows of a draft, and the rows `base` that it began with. The ID of a row in `base` is its number."""

    columns: list[str]
    base: list[Row]
    rows: list[Row]
    next_id: int
    errors: list[CellProblem] = []
    changed: list[int] = []

    @cached_property
    def search_texts(self) -> list[str]:
        return search_texts(self.rows)


class _RecentRows(Struct):
    """The encoded rows of a revision, and the last time at which it was the newest of an open draft."""

    content: bytes
    newest_at: float


_RECALL_S: Final = 7 * 24 * 3600
"""How long an open grid can merge its edits after its draft has changed or ended."""
_LAST_READ: Final[WeakKeyDictionary[Table, tuple[str, int, DraftRows]]] = WeakKeyDictionary()
_RECENT_ROWS: Final = SizedCache[tuple[str, str, int], _RecentRows](max_entries=2000, max_bytes=8_000_000)
"""The rows of recent revisions by table, draft and revision. An open grid may still show one of them."""
_LOAD_ERRORS: Final = SizedCache[str, tuple[int, list[CellProblem]]](max_entries=200, max_bytes=1_000_000)
"""The reviewed revision and its errors, by draft. They are only in memory, because a review changes nothing."""


async def read_drafts(control: ControlBus) -> list[TableDraft]:
    return [
        msgspec.msgpack.decode(row.about, type=TableDraft) for row in await control.query(queries.read_drafts, "table")
    ]


async def open_draft(
    control: ControlBus, caller: ActingUser, id: str, revision: int | None = None
) -> tuple[Table, TableDraft]:
    """Returns a draft and its table, if the caller may read them.

    Raises NotFound, Forbidden, and TableConflict if the draft has another revision.
    """
    draft = next((item for item in await read_drafts(control) if item.id == id), None)
    if draft is None:
        raise NotFound(f"there is no draft {id!r:.40}. It may have been applied or discarded")
    table = await open_table(control, caller, draft.table)
    if revision is not None and revision != draft.revision:
        raise TableConflict(_OUTDATED)
    return table, draft


async def read_rows(control: ControlBus, table: Table, draft: TableDraft) -> DraftRows:
    """The rows of a draft in the table's present columns. Raises TableConflict."""
    known = _LAST_READ.get(table)
    if known is not None and known[:2] == (draft.id, draft.revision):
        return known[2]
    found = await control.query(queries.read_draft, "table", draft.id)
    if found is None or found[0].revision != draft.revision:
        raise TableConflict(_OUTDATED)
    _remember_rows(control, draft, found[1])
    rows = await asyncio.to_thread(_decode_rows, found[1], table.columns)
    _LAST_READ[table] = draft.id, draft.revision, rows
    return rows


def _remember_rows(control: ControlBus, draft: TableDraft, content: bytes) -> None:
    recent = _RecentRows(content, control.require_bus().clock.now())
    _RECENT_ROWS.put((draft.table, draft.id, draft.revision), recent, len(content))


def recall_rows(table: Table, id: str, revision: int) -> DraftRows | None:
    """Returns the rows of an earlier revision of a draft, or None if this process no longer has them. Blocks."""
    recent = _RECENT_ROWS.get((table.name, id, revision))
    return None if recent is None else _decode_rows(recent.content, table.columns)


def forget_old_rows(open_drafts: Iterable[TableDraft], now: float) -> None:
    """Frees the rows of the revisions that have been outdated for `_RECALL_S`."""
    for draft in open_drafts:
        if recent := _RECENT_ROWS.get((draft.table, draft.id, draft.revision)):
            recent.newest_at = now
    _RECENT_ROWS.discard_where(lambda recent: now - recent.newest_at > _RECALL_S)


def _decode_rows(content: bytes, columns: list[str]) -> DraftRows:
    stored = msgspec.msgpack.decode(content, type=DraftRows)
    if stored.columns == columns:
        return stored
    names = spell_columns(stored.columns, columns)
    places = [names.index(name) if name in names else None for name in columns]
    base, rows = (
        [(id, ["" if at is None else cells[at] for at in places]) for id, cells in side]
        for side in (stored.base, stored.rows)
    )
    return replace(stored, columns=columns, base=base, rows=rows)


async def save_draft(
    control: ControlBus, draft: TableDraft, rows: DraftRows | None = None, action: OperatorAction | None = None
) -> TableDraft:
    """Saves the next revision, and writes the action to the journal. Raises TableConflict."""
    draft = replace(draft, revision=draft.revision + 1)
    row = queries.DraftRow(draft.id, "table", draft.revision, msgspec.msgpack.encode(draft))
    content = None if rows is None else await asyncio.to_thread(msgspec.msgpack.encode, rows)

    def save(transaction: Transaction) -> bool:
        is_saved = queries.save_draft(transaction, row, content)
        if is_saved and action is not None:
            log_action(transaction, action, f"table {draft.table}")
        return is_saved

    if not await control.access.commit(save):
        raise TableConflict(_OUTDATED)
    if content is not None:
        _remember_rows(control, draft, content)
    return draft


def keep_load_errors(draft: TableDraft, errors: list[CellProblem]) -> None:
    """Remembers the errors that the loader has found in the review of this revision, so that the grid shows them."""
    if errors or was_refused(draft):
        _LOAD_ERRORS.put(draft.id, (draft.revision, errors), sum(len(item["text"]) for item in errors))


def was_refused(draft: TableDraft) -> bool:
    """Whether the loader has refused the rows of a draft in a review, so that it checks further edits too."""
    return _LOAD_ERRORS.get(draft.id) is not None


def recall_load_errors(draft: TableDraft) -> list[CellProblem] | None:
    """Returns the errors of the last review of this revision, or None if this process has none."""
    found = _LOAD_ERRORS.get(draft.id)
    return found[1] if found is not None and found[0] == draft.revision else None


def is_overtaken(table: Table, draft: TableDraft) -> bool:
    """Whether the table has changed since the draft began. It cannot be applied until both are combined."""
    return draft.base != table.version


def draft_json(caller: ActingUser, table: Table, draft: TableDraft) -> DraftJson:
    errors = recall_load_errors(draft)
    return {
        "id": draft.id,
        "table": draft.table,
        "revision": draft.revision,
        "state": draft.state,
        "authors": draft.authors,
        "edited": format_time(draft.edited),
        "reason": draft.reason,
        "at": None if draft.at is None else format_time(draft.at),
        "update": draft.update,
        "approver": draft.approver,
        "note": draft.note,
        "undoes": draft.undoes,
        "counts": draft.counts,
        "error_count": draft.error_count if errors is None else len(errors),
        "may_approve": may_approve(caller, table, draft.authors),
        "is_overtaken": is_overtaken(table, draft),
    }
