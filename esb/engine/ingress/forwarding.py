"""Forwards received messages to the process that must accept them."""

from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct

from esb.engine.store.staged.stages import StageProgress
from esb.errors import Busy
from esb.message.values.filled_key import FilledKey
from esb.plugin.sources import Accepted, Incoming, PlanResult


class Forwarding(Protocol):
    """Decides which worker must accept a message, and forwards it there."""

    def is_planned_first(self, route: str, /) -> bool:
        """Whether a route's messages must be planned before it is known which worker has to store them."""
        ...

    def owner_before_planning(self, route: str, message: Incoming, /) -> int | None:
        """Returns the other worker that plans and accepts this message.

        None when this worker does, or when the owner is not known before planning.
        """
        ...

    def owner_after_planning(self, route: str, message: Incoming, key: FilledKey | None, /) -> int | None:
        """Returns the other worker that must accept a planned message, given its idempotency key."""
        ...

    async def claim_at_owner(self, progress: StageProgress, /) -> StageProgress:
        """Claims the idempotency key of a message that an operator has released, at the worker process that owns this
        key. Raises StoreError while that worker is away.
        """
        ...

    async def forward(
        self, owner: int, route: str, source: str, messages: Sequence[Incoming], /
    ) -> Sequence[Accepted | Exception]:
        """Sends messages to the worker `owner`, and returns the result of each when that worker has committed them."""
        ...

    def save_checkpoint(self, source: str, message: Incoming, /) -> None:
        """Saves the position of the source after a message that is on disk, for the worker that runs it next."""
        ...


class NoForwarding:
    """The null object for a bus that runs in one process: it accepts every message that it receives."""

    def is_planned_first(self, route: str) -> bool:
        """Returns False: a single process owns all messages, so no owner has to be found."""
        return False

    def owner_before_planning(self, route: str, message: Incoming) -> int | None:
        """Returns None, which means that this process accepts the message."""
        return None

    def owner_after_planning(self, route: str, message: Incoming, key: FilledKey | None) -> int | None:
        """Returns None, which means that this process commits the message."""
        return None

    async def claim_at_owner(self, progress: StageProgress) -> StageProgress:
        """Returns `progress` unchanged: in a single process, the commit of the message claims its key."""
        return progress

    async def forward(
        self, owner: int, route: str, source: str, messages: Sequence[Incoming]
    ) -> list[Accepted | Exception]:
        """Refuses all messages: there is no other worker."""
        return [Busy(f"there is no worker {owner}")] * len(messages)

    def save_checkpoint(self, source: str, message: Incoming) -> None:
        """Does nothing: the store has the position of each source."""


class KnownOutcome(Struct, frozen=True):
    """The `planned` callback of a message whose planning had ended when it was accepted."""

    outcome: PlanResult

    async def __call__(self) -> PlanResult:
        return self.outcome
