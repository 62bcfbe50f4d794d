"""The stage of a message whose planning is not finished. It is stored as the text `kind` or `kind:detail`."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Literal, NamedTuple, cast

from esb.engine.store.records import NewMessage

StageKind = Literal["", "release", "key", "plan", "taken", "conflict", "split", "parts", "fold", "fold-here", "remote"]
"""Empty: planning is finished. `release`: an operator has released the message. `key`: other nodes are asked for
its idempotency key; `plan`: this node has the key; `taken`, `conflict`: another node has it, with the same body or
another. `split`, `fold`, `remote`: before such a step. `fold-here`: before an aggregation, at the node that owns the
key. `parts`: split, and waiting for the aggregation of its parts."""


class Stage(NamedTuple):
    """`detail` is the index of a step, or the name of a node."""

    kind: StageKind
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.kind}:{self.detail}" if self.detail else self.kind

    @classmethod
    @lru_cache(maxsize=256)
    def parse(cls, text: str) -> Stage:
        kind, _, detail = text.partition(":")
        return cls(cast(StageKind, kind), detail)


def is_at_step(column: str, *kinds: StageKind) -> str:
    """SQL that is true for a stage of one of these kinds, whichever step it names."""
    return "(" + " OR ".join(f"{column} GLOB '{kind}:*'" for kind in kinds) + ")"


def stages_of(messages: Iterable[NewMessage]) -> set[str]:
    """The stages of these messages, and of all that they hand to other routes."""
    stages: set[str] = set()
    for new in messages:
        stages.add(new.stage)
        if new.made_messages:
            stages |= stages_of(new.made_messages)
    return stages
