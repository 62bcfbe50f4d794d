"""The requests for tables. A table is named by its file, `plants.csv`; the cases in a route's text by `route.NAME`."""

# No postponed annotations: a TypedDict would not see `Required` and `NotRequired` in them.
from typing import Literal, NotRequired, Required, TypedDict

from esb.admin.request_types import Base64, Count, Flag, Limited, OnBehalf, Withholding
from esb.features.replay.requests import ListingAgain, ListingChanged, ResendChanged


class TableRequest(OnBehalf):
    table: str


class RowsRequest(TableRequest, Limited, total=False):
    """The running rows, or those of a `draft`. Each word of `q` must be in a cell of the row."""

    draft: str
    q: str
    offset: int
    only: Literal["changed", "errors"]


class MatchRequest(TableRequest):
    """`values` has a text for each column of conditions. A column that is left out has no value."""

    values: dict[str, str]
    draft: NotRequired[str]


class DownloadRequest(TableRequest, total=False):
    """The format "file" is the table's own file, byte for byte."""

    format: Literal["csv", "xlsx", "file"]
    draft: str


class EditRequest(TableRequest, total=False):
    """Without `draft` a new one is made, of the table's `version` if that is given. `upload` replaces all rows.
    `edits` are the Structs of `edits.py`, made in their order, all or none."""

    draft: str
    revision: int
    version: str
    upload: Base64
    edits: list[dict[str, object]]


class ReviewRequest(OnBehalf, Withholding, Limited, total=False):
    draft: Required[str]
    last: Count


class DraftAction(OnBehalf):
    draft: str
    revision: int
    reason: NotRequired[str]


class SubmitRequest(DraftAction, total=False):
    """`at` is the time at which the change takes effect. `update` also updates the deliveries that wait then."""

    at: str
    update: bool


class MergeRequest(DraftAction, total=False):
    """`prefer` decides the cells that both sides have changed."""

    prefer: Literal["draft", "other"]


class DecisionRequest(TableRequest, total=False):
    reason: str


class HistoryRequest(TableRequest, Limited):
    pass


class ChangeRequest(TableRequest):
    change: str


class UndoRequest(ChangeRequest, total=False):
    """With `key` only that row is taken back, with `column` only the cells of that column."""

    key: str
    column: str


class ChangeAction(ChangeRequest, total=False):
    reason: str


class ReplayAction(ChangeAction, total=False):
    """With `pair_by` a row stays held if only its place pairs it with a corrected one, as under `strict`."""

    pair_by: Literal["nothing"]


class DeliveredRequest(ChangeRequest, ListingChanged):
    pass


class IncludingEarlier(TypedDict, total=False):
    """Without `earlier` or `since`, the messages from before the replaced rows came into force are only counted."""

    earlier: Flag


class AfterChangeRequest(ChangeRequest, ListingAgain, IncludingEarlier):
    pass


class ResendRequest(ChangeRequest, ResendChanged):
    pass


class ProcessAfterChangeRequest(ResendRequest, IncludingEarlier):
    pass


class MissingRequest(OnBehalf, Withholding, total=False):
    """The rows that one held message lacks, or that held messages lack in one table."""

    id: str
    table: str


class UseRequest(TypedDict):
    table: str
    keys: list[str]


class ExchangeRequest(TypedDict):
    """`newest` has the time of the sender's last change of each table; `offers` are encoded changes."""

    newest: dict[str, str]
    offers: list[Base64]
