"""Recognises the repeats of messages that the store of another worker has."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from esb.engine.store.records import Acceptance, FirstElsewhere
from esb.errors import Busy
from esb.plugin.sources import PlanResult
from esb.plugin.targets import Reply


class OtherStores(Protocol):
    """Finds the originals of duplicate messages in the stores of the other workers on this machine."""

    async def look_up(self, acceptances: Sequence[Acceptance], /) -> Sequence[Acceptance]:
        """Searches the stores of the other workers for originals of these messages, which are all from one source.

        Returns the acceptances, with `elsewhere` set for each repeat. Queue their commits at once, to keep their order.
        """
        ...

    def outcome_of(self, first: FirstElsewhere, /) -> Callable[[], Awaitable[PlanResult]]:
        """Returns the callback `Accepted.planned` for a duplicate whose original, `first`, is in another worker's
        store.
        """
        ...

    async def wait_for_reply(self, route: str, first: FirstElsewhere, /) -> Reply:
        """Returns the reply for a repeat of this message. Raises Busy or StoreError while its worker is away."""
        ...


class NoOtherStores:
    """The null object for a bus that runs in one process."""

    async def look_up(self, acceptances: Sequence[Acceptance]) -> Sequence[Acceptance]:
        """Returns the acceptances unchanged: with a single store, the commit finds each repeat."""
        return acceptances

    def outcome_of(self, first: FirstElsewhere) -> Callable[[], Awaitable[PlanResult]]:
        """Raises Busy: there is no other worker."""
        raise Busy(f"there is no worker {first.worker}")

    async def wait_for_reply(self, route: str, first: FirstElsewhere) -> Reply:
        """Raises Busy: there is no other worker."""
        raise Busy(f"there is no worker {first.worker}")
