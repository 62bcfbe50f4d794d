"""The stage of a message whose planning is not finished. It is stored as the text `kind` or `kind:detail`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal, NamedTuple, cast

from esb.engine.store.records import NewMessage

StageKind = Literal["", "release", "key", "plan", "taken", "conflict", "split", "parts", "fold", "fold-here", "remote"]
"""Empty: planning is finished. `release`: an operator has released the message. `key`, `plan`, `taken`, `conflict`: see
`cluster_keys`. `split`, `fold`, `remote`: before such a step. `fold-here`: before an aggregation, at the node that owns
the key. `parts`: split, and waiting for the aggregation of its parts."""


class Stage(NamedTuple):
    """`detail` is the index of a step, or the name of a node."""

    kind: StageKind
    detail: str

    @classmethod
    def parse(cls, text: str) -> Stage:
        kind, _, detail = text.partition(":")
        return cls(cast(StageKind, kind), detail)


def stages_of(messages: Iterable[NewMessage]) -> set[str]:
    """The stages of these messages, and of all that they hand to other routes."""
    stages: set[str] = set()
    for new in messages:
        stages.add(new.stage)
        if new.made_messages:
            stages |= stages_of(new.made_messages)
    return stages
