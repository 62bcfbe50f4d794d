"""Reads the stored messages that wait for the splitter, a page at a time. Each reader returns a message once."""

from collections.abc import Iterator
from functools import cache
from itertools import islice
from typing import Final

from esb.engine.delivery.queue_shares import ROUND_S, SHARES_PER_READ, take_turns
from esb.engine.staged.stage_context import StageContext
from esb.engine.store.staged.open_messages import read_open_shares
from esb.engine.store.staged.stages import OpenMessage
from esb.groups import group_pairs

PAGE_MESSAGES: Final = 16
"""Messages that are read from the store at a time."""
ROUND_S_PER_MESSAGE: Final = 2e-5
"""A round looks up the partner of each waiting message, so a long backlog gets fewer rounds."""


class PagesInOrder:
    """Reads the messages in the order of their arrival."""

    def __init__(self, context: StageContext) -> None:
        self._store = context.store
        self._after = 0

    async def read_next(self) -> list[OpenMessage]:
        """Returns the next page, which is empty at the end. Raises StoreError."""
        page = await self._store.staged.open_messages(PAGE_MESSAGES, self._after)
        if page:
            self._after = page[-1].row
        return page

    def note_begun(self, row: int) -> None:
        """Does nothing, because the order alone decides."""


class PagesInTurns:
    """Lets partners take turns, so that the flood of one delays no other. Each *share* keeps its order.

    A *round* arranges all waiting messages. The next round soon replaces it, so that new messages get their turn.
    `last_turns` has the time at which each share has last begun a message. It outlasts this reader.
    """

    def __init__(self, context: StageContext, last_turns: dict[str, float]) -> None:
        self._context = context
        self._last_turns = last_turns
        self._shares: dict[int, str] = {}
        self._round: Iterator[int] = iter(())
        self._next_round_at = 0.0
        self._returned: set[int] = set()

    async def read_next(self) -> list[OpenMessage]:
        """Returns the next page, which is empty at the end. Raises StoreError."""
        if self._context.clock.now() >= self._next_round_at:
            await self._begin_round()
        while rows := list(islice(self._round, PAGE_MESSAGES)):
            self._returned.update(rows)
            if page := await self._context.store.staged.open_messages_among(rows):
                return page
        return []

    def note_begun(self, row: int) -> None:
        """Records the turn of a share: the splitter has begun this message of the last page."""
        self._last_turns[self._shares[row]] = self._context.clock.now()

    async def _begin_round(self) -> None:
        shares = self._shares = await self._read_shares()
        self._returned.intersection_update(shares)
        queues = group_pairs((share, row) for row, share in shares.items() if row not in self._returned)
        # The splitter begins anew after a slow message, so the first place goes to the share that has waited longest.
        names = sorted(queues, key=lambda share: (self._last_turns.get(share, 0.0), len(queues[share])))
        self._round = take_turns([queues[share] for share in names])
        self._next_round_at = self._context.clock.now() + ROUND_S + ROUND_S_PER_MESSAGE * len(shares)

    async def _read_shares(self) -> dict[int, str]:
        """Returns the share of each waiting message, in the order of the rows."""
        find_share = cache(self._find_share)
        shares: dict[int, str] = {}
        while True:
            after = next(reversed(shares), 0)
            first_routes = await self._context.store.read(read_open_shares, SHARES_PER_READ, after)
            shares |= {row: find_share(route, first_route) for row, route, first_route in first_routes}
            if len(first_routes) < SHARES_PER_READ:
                return shares

    def _find_share(self, route: str, first_route: str) -> str:
        """Returns the partner of a message, or its route if it has no partner or must keep its place (R14)."""
        routes = [planner.route for planner in self._context.current_planners(route)]
        if any(one.list_targets for one in routes):
            return ""  # the lists for one target keep their order, also across routes
        is_ordered = any(one.is_ordered for one in routes)
        return first_route if first_route in self._context.store.backlog.partners and not is_ordered else route
