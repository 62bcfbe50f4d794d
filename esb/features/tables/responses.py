"""The responses for tables. Rows are numbered from 1, without the header."""

from typing import Annotated, Literal, NotRequired, TypedDict

from esb.admin.api.merge_rules import Identity
from esb.admin.api.payload_fields import Entry, PayloadMark
from esb.admin.changes.impact_view import ImpactJson
from esb.admin.held.outcome_counts import Counts
from esb.admin.repair.effect_words import EffectJson
from esb.admin.serializers import TargetWaiting, WithLater, WithSeen

DraftState = Literal["open", "submitted", "scheduled"]


class ChangeCounts(TypedDict):
    """The number of rows that a draft or a change adds, changes, removes and moves."""

    added: int
    changed: int
    removed: int
    moved: int


class DraftJson(TypedDict):
    """A draft of a table, without its rows.

    A draft is "submitted" while it waits for an approver, and "scheduled" while it waits for the time `at`. `note` says
    why it is open again. `undoes` is the change that it takes back, if any.
    """

    id: str
    table: str
    revision: int
    state: DraftState
    authors: list[str]
    edited: str
    reason: str
    at: str | None
    update: bool
    approver: str
    note: str
    undoes: str
    counts: ChangeCounts
    error_count: int
    may_approve: bool
    is_overtaken: bool
    """Whether the table has changed since the draft began, so that both must be combined."""


class TableJson(TypedDict):
    """A table without its rows, with the caller's rights to it.

    `read_only` says why nobody can edit the table. With `in_store` it has changes that its file lacks.
    """

    name: str
    kind: Literal["routing", "decision", "lookup", "holidays"]
    file: str
    version: str
    row_count: int
    conditions: list[str]
    routes: list[str]
    editors: list[str]
    approvers: list[str]
    read_only: str
    in_store: bool
    replaces: list[str]
    """With `in_store`, the versions of the file that an export may overwrite."""
    undecided: str
    """Names the changes that a deployed file lacks, until somebody restores them or accepts the file."""
    deployment: str
    """With `undecided`, an ID that changes with the deployed file and with the running rows."""
    may_read: bool
    may_edit: bool
    may_approve: bool
    drafts: list[DraftJson]


class TableList(TypedDict):
    """The response of `/tables`."""

    tables: list[TableJson]


class ColumnJson(TypedDict):
    """A column of a table, with its hint and choices for the editor.

    With `is_list` a cell may have several `choices`, with spaces between them.
    """

    name: str
    about: str
    is_key: bool
    is_condition: bool
    choices: list[str]
    is_list: bool


class CellProblem(TypedDict):
    """An error or a warning about a cell, a row or a whole table.

    `row` is the id of the row. A problem of the whole table has 0 as row and number, and no column.
    """

    table: str
    row: int
    number: int
    column: str
    text: str
    is_misread: NotRequired[bool]
    """Whether the cell is used as text, although it looks like a condition."""


class CellOffer(TypedDict):
    """A text that can replace a cell, with its meaning in words."""

    cell: str
    meaning: str


class CellReading(TypedDict):
    """How esb reads the text `cell` in a column. `meaning` is empty if the text is not a valid condition."""

    column: str
    cell: str
    meaning: str
    warning: str
    offers: list[CellOffer]


class RowJson(TypedDict):
    """A row of a table or of a draft.

    `id` stays the same within a draft; in the running table it is the number. `before` has the former text of each
    changed cell, and `errors` a text, by column. `used` is None where uses are not counted.
    """

    id: int
    number: int
    cells: list[str]
    is_new: bool
    before: dict[str, str]
    errors: dict[str, str]
    used: int | None
    last: str | None


def _withhold_uses(rows: list[Entry], response: Entry) -> list[Entry]:
    """The count and the time of a row's use tell which message had its key. Those who keep the table need them."""
    is_in_charge = response["table"]["may_edit"] or response["table"]["may_approve"]
    return rows if is_in_charge else [{**row, "used": None, "last": None} for row in rows]


class Rows(TypedDict):
    """One page of the rows of a table or of a draft.

    `total` counts all rows, `found` those that the request selects. `warnings` name rows that never match, and cells
    that are misread. `readings` explain the conditions in `rows`.
    """

    table: TableJson
    draft: DraftJson | None
    columns: list[ColumnJson]
    rows: Annotated[list[RowJson], PayloadMark(_withhold_uses)]
    total: int
    found: int
    offset: int
    errors: list[CellProblem]
    warnings: list[CellProblem]
    readings: list[CellReading]


class MatchingRow(TypedDict):
    """A row whose conditions match the given values.

    `results` are the filled cells that are no conditions, by column.
    """

    id: int
    number: int
    results: dict[str, str]


class MatchAnswer(TypedDict):
    """The rows that the bus chooses. Without any, `outcome` says what becomes of the message.

    `given` is the assumption under which the answer holds, such as "kg is a number", if there are several answers.
    """

    given: str
    rows: list[MatchingRow]
    outcome: str


class MatchingRows(TypedDict):
    """The response of `/tables/match`. `rows` are those of the first answer, which takes the values as typed."""

    rows: list[MatchingRow]
    answers: list[MatchAnswer]


class Download(TypedDict):
    """A table as a file to download. `content` is base64."""

    name: str
    media: str
    content: str


class Edited(TypedDict):
    """The response to an edit of a draft.

    `inserted` are the ids of the new rows. `readings` explain the conditions that the edits have written.
    """

    draft: DraftJson
    inserted: list[int]
    errors: list[CellProblem]
    warnings: list[CellProblem]
    readings: list[CellReading]


class RowChange(TypedDict):
    """One added, changed, removed or moved row.

    `key` names the row for a person. A removed row has its former number and cells.
    """

    kind: Literal["added", "changed", "removed", "moved"]
    row: int
    number: int
    key: str
    cells: list[str]
    before: dict[str, str]


class Clash(TypedDict):
    """A merge conflict in a table: a cell that both the draft and another version have changed.

    Without a column, one side has removed the row or may have replaced it. With `is_order` the two sides want the row
    in different places.
    """

    key: str
    column: str
    draft: str
    other: str
    is_order: NotRequired[bool]


class ConflictJson(TypedDict):
    """Other changes of the table: in another draft, applied since this draft began, or in the file on disk. The last
    two block the draft until it is merged."""

    source: Literal["draft", "applied", "disk"]
    text: str
    draft: str
    blocks: bool
    changes: list[RowChange]
    clashes: list[Clash]


class NamedMessage(TypedDict):
    """The ID of a message, and its name for a person, which may be empty."""

    id: str
    name: str


class Effect(TypedDict):
    """One way in which a draft would change the handling of recent messages.

    `text` is a sentence, such as "14 of the last 664 messages would go to wms, not to erp".
    """

    text: str
    kind: str
    count: int
    messages: list[NamedMessage]
    details: list[str]


class Review(TypedDict):
    """The review of a draft: its changes, problems, conflicts and effect on recent messages.

    `summary` has sentences about all tested messages. A draft with errors or a blocking conflict is not tested.
    """

    table: TableJson
    draft: DraftJson
    columns: list[str]
    changes: list[RowChange]
    readings: list[CellReading]
    """The meaning of each condition that `changes` has added or changed."""
    errors: list[CellProblem]
    warnings: list[CellProblem]
    conflicts: list[ConflictJson]
    against: str
    """Identifies the running rows and the file that `conflicts` describe."""
    summary: list[str]
    effects: list[Effect]
    impact: ImpactJson | None
    waiting: list[TargetWaiting]
    can_apply: bool


class TableOutcome(TypedDict):
    """The result of applying, approving, rejecting or discarding a draft.

    `notes` are sentences for the user, `warnings` those that need attention. `change` is the id in the history.
    """

    state: Literal[DraftState, "applied", "discarded"]
    table: str
    draft: DraftJson | None
    change: str
    notes: list[str]
    warnings: list[str]


class TableChangeJson(TypedDict):
    """An entry in the history of a table.

    `changes` has the first changed rows. `undoes` is the id of an earlier change.
    """

    id: str
    at: str
    authors: list[str]
    approver: str
    reason: str
    undoes: str
    counts: ChangeCounts
    columns: list[str]
    changes: list[RowChange]
    can_undo: bool
    is_rolled_back: bool


class TableHistory(TypedDict):
    """A table with its changes, the newest first."""

    table: TableJson
    history: list[TableChangeJson]


class Affected(WithSeen):
    """The numbers of messages that a change of a table affects.

    `outdated` counts waiting deliveries that would be made differently now, `held` the dead letters and parked messages
    that a change alters. The replays are those of this change, the resends those of its delivered messages.
    """

    configuration: str
    outdated: int
    held: int
    effects: list[EffectJson]
    replayed: int
    replay_outcomes: Counts
    replays_running: int
    replays_stopped: int
    resent: int
    resend_outcomes: Counts
    resends_running: int
    resends_stopped: int
    examples: list[NamedMessage]
    notes: list[str]


def replay_prefix(change: str) -> str:
    """Returns the prefix of the names of all replays that follow up this change of a table."""
    return f"table-{change}-"


class Finished(WithLater):
    """The result of updating or replaying the messages that a change affects: their number, and notes."""

    count: int
    notes: list[str]


class MissingRow(TypedDict):
    """A row that a table lacks, with the held messages that need it.

    `cells` are the known cells of the row, by column. `name` tells the rows apart. With `is_partial` only some of the
    held messages were searched, so `count` may be too low and other rows may be missing too.
    """

    name: Identity[str]
    table: str
    cells: dict[str, str]
    count: int
    is_partial: Annotated[bool, any]
    examples: list[NamedMessage]
    may_edit: bool


class MissingRows(TypedDict):
    """The response of `/tables/missing`."""

    missing: list[MissingRow]
