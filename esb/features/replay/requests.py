"""The requests of replays."""

# No postponed annotations: a TypedDict would not see `Required` in them.
from typing import Literal, Required

from esb.admin.request_types import Action, Held, Limited, Named, Selecting, SelectingAll, Withholding
from esb.admin.store.message_queries import HeldQueue


class PreviewRequest(Held, Limited, Selecting, Withholding, total=False):
    through: str


class StartReplayRequest(Named, SelectingAll, Action, total=False):
    kind: Required[Literal[HeldQueue, "delivered"]]
    table: str
    through: str
    rate: str
    wait: str
    configuration: str
    total: str


class SendAgainRequest(Action, Withholding, total=False):
    id: Required[str]
    through: str
    dry: bool


class StopReplayRequest(Named, Action):
    pass
