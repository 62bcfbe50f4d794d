"""Limits a preview or a run to the findings of the causes that an operator has chosen."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any

from esb.admin.repair.comparison import Compared, Difference
from esb.admin.repair.families import Family, Member
from esb.config.model import Config
from esb.engine.store.outbox.newer_values import NewerValues
from esb.features.replay.again.causes import CausingChange, History

Explained = tuple[Difference, Sequence[CausingChange]]


class Choice:
    """The `causes` and `declined` of one request."""

    def __init__(self, history: History, config: Config, request: Mapping[str, Any]) -> None:
        self._history = history
        self._config = config
        self._chosen = set(request.get("causes") or ())
        self._declines = bool(request.get("declined"))
        self._overwriting = set(NewerValues(config).exact_targets)

    async def explain(self, compared: Compared) -> list[Explained]:
        """Each finding with its causes."""
        explained: list[Explained] = []
        for head, group in groupby(compared.differences, lambda item: _head_of(compared.family, item)):
            found = list(group)
            causes = await self._history.explain(compared.family, head, found)
            explained += _join_moves(list(zip(found, causes, strict=True)))
        return explained

    def is_repeat(self, item: Difference) -> bool:
        """Whether a target that does not overwrite would get the message a second time."""
        if not item.is_sent or item.sent is None or item.target in self._overwriting:
            return False
        delivered = [(sent.delivery.target, sent.delivery.nr) for sent in item.member.sent if sent.state == "delivered"]
        return (item.target, item.sent.delivery.nr) in delivered

    def includes(self, item: Difference, causes: Sequence[CausingChange]) -> bool:
        if self._chosen:
            return not causes or any(cause.name in self._chosen for cause in causes)
        return not (self._declines and self.is_strict_repeat(item))

    def is_strict_repeat(self, item: Difference) -> bool:
        return self.is_repeat(item) and any(map(self._config.is_strict, item.routes))

    async def narrow(self, batch: Sequence[Compared]) -> list[Compared]:
        narrowed = []
        for one in batch:
            found = await self.explain(one) if self._chosen else [(item, ()) for item in one.differences]
            narrowed.append(Compared(one.family, [item for item, causes in found if self.includes(item, causes)]))
        return narrowed


def _head_of(family: Family, item: Difference) -> Member:
    """The head, or its row, that was compared."""
    return item.member if item.member.message.row == family.head.message.row else family.head


def _join_moves(found: list[Explained]) -> list[Explained]:
    """Only a message that gets another delivery may lose one, and the bus plans a message for all its targets."""
    starts = [item.wanted.start for item, _ in found if item.wanted and item.wanted.start]
    if not any(start.is_planned_later for start in starts) and all(item.kind != "withdrawn" for item, _ in found):
        return found
    moves = ("missing", "withdrawn")
    joined = [cause for item, causes in found if item.kind in moves for cause in causes]
    return [(item, joined if item.kind in moves else causes) for item, causes in found]
