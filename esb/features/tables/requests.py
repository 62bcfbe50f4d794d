"""The requests for tables. A table is named by its file, `plants.csv`; the cases in a route's text by `route.NAME`."""

from typing import Literal, NotRequired, Required, TypedDict

from esb.admin.request_types import ActingUser, Base64, Count, Flag, Limited, Seeing, Withholding
from esb.features.replay.requests import ListingAgain, ResendChanged


class TableRequest(ActingUser):
    """A request that names a table."""

    table: str


class RowsRequest(TableRequest, Limited, total=False):
    """A request for the running rows, or for the rows of a `draft`. Each word of `q` must be in a cell of a row.

    `name` selects the row that has it in the column `name`, such as that of a partner.
    """

    draft: str
    name: str
    q: str
    offset: int
    only: Literal["changed", "errors"]


class MatchRequest(TableRequest):
    """A request for the rows that match some values.

    `values` has a text for each column of conditions. A column that is left out has no value.
    """

    values: dict[str, str]
    draft: NotRequired[str | None]


class DownloadRequest(TableRequest, total=False):
    """A request to download a table or a draft. The format "file" is the table's own file, byte for byte."""

    format: Literal["csv", "xlsx", "file"]
    draft: str | None


class EditRequest(TableRequest, total=False):
    """A request to edit a draft of a table.

    Without `draft` a new one is made, of the table's `version` if that is given, also of an older one. `upload`
    replaces all rows. `edits` are the Structs of `row_editor.py`. They are applied in their order, all or none.

    Edits of an earlier revision are refused with their clashes. `onto` merges them, and lets them win. It is the
    draft's present revision, or the table's version if the draft has ended.
    """

    draft: str
    revision: int | None
    version: str | None
    onto: str | None
    upload: Base64
    edits: list[dict[str, object]] | None


class NamingCaller(ActingUser, Withholding):
    """The caller of a request whose response names the messages that a change concerns."""


class ReviewRequest(NamingCaller, Limited, total=False):
    """A request to review a draft. `last` is the number of recent messages to test."""

    draft: Required[str]
    last: Count


class DraftAction(ActingUser):
    """A request to act on the revision of a draft that the caller has seen."""

    draft: str
    revision: int
    reason: NotRequired[str]


class SubmitRequest(DraftAction, total=False):
    """A request to apply a draft, or to submit it for approval.

    `at` is the time at which the change takes effect. `update` also updates the deliveries that wait then.
    """

    at: str
    update: bool


class MergeRequest(DraftAction, total=False):
    """A request to merge other changes of the table into a draft.

    `prefer` decides the cells and places that both sides have changed. With the review's `against`, the merge is
    refused if the table or its file has changed again.
    """

    against: str
    prefer: Literal["draft", "other"]


class DecisionRequest(TableRequest, total=False):
    """A request to restore the edits that a deployed file lacks, or to accept the file.

    `deployment` is that field of the table, as the caller has seen it.
    """

    deployment: str | None
    reason: str


class HistoryRequest(TableRequest, Limited):
    """A request for the history of a table."""


class ChangeRequest(TableRequest):
    """A request that names one change in the history of a table."""

    change: str


class AffectedRequest(ChangeRequest, NamingCaller):
    """A request for the waiting deliveries and the held items that a change alters."""


class UndoRequest(ChangeRequest, total=False):
    """A request for a draft that undoes a change.

    With `key` only that row is taken back, with `column` only the cells of that column.
    """

    key: str | None
    column: str | None


class ChangeAction(ChangeRequest, total=False):
    """A request to act on the messages that a change of a table affects."""

    reason: str


class UpdateAffectedRequest(ChangeAction, total=False):
    """A request to update the waiting deliveries that a change alters. `configuration` is from `/tables/affected`."""

    configuration: str | None


class ReplayAffectedRequest(UpdateAffectedRequest, Seeing):
    """A request to replay the held items that a change alters."""


class IncludingEarlier(TypedDict, total=False):
    """The request field `earlier`, which extends the follow-up of a table change to older messages.

    Without `earlier` or `since`, the messages from before the replaced rows came into force are only counted.
    """

    earlier: Flag


class AfterChangeRequest(ChangeRequest, ListingAgain, IncludingEarlier):
    """A request to preview which deliveries a change makes different or adds."""

    target: NotRequired[str]


class ProcessAfterChangeRequest(ChangeRequest, ResendChanged, IncludingEarlier):
    """A request to send the deliveries that a change makes different or adds."""

    target: NotRequired[str]


class MissingRequest(ActingUser, Withholding, total=False):
    """A request for the rows that the held message `id` lacks, or that held messages lack in one `table`."""

    id: str
    table: str


class UseRequest(TypedDict):
    """A request to another worker or node for how often these rows were used."""

    table: str
    keys: list[str]


class ExchangeRequest(TypedDict):
    """A request by which workers and nodes exchange the changes of tables.

    `newest` has the time of the sender's last change of each table; `offers` are encoded changes.
    """

    newest: dict[str, str]
    offers: list[Base64]
