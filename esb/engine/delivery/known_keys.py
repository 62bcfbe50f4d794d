"""Tells an unknown key from an outage when a lookup gets a "not found" that is a web page.

A web server sends the same page for both. So the lookup asks again for the last key that was found.
"""

from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.delivery_builder import NeedsAttention
from esb.engine.store.records import StoredDelivery
from esb.engine.store.staged.found_lookups import read_found_lookups
from esb.engine.store.store import Store
from esb.errors import DeliveryError, Rejected, Throttled, Unavailable
from esb.message.delivery_marks import REPEATABLE_KEY
from esb.message.exchange import Exchange
from esb.plugin.targets import Receipt

MAX_SERVERS: Final = 1000

Send = Callable[[StoredDelivery], Awaitable[Receipt | None]]


class KnownKeys:
    """Remembers the last lookup of a target that has found something, for each of its servers."""

    def __init__(self, spec: TargetSpec, store: Store, find_server: Callable[[Mapping[str, str]], str]) -> None:
        self._spec = spec
        self._store = store
        self._find_server = find_server
        self._last_found: dict[str, StoredDelivery] = {}
        self._has_read_store = False

    async def look_up(self, lookup: StoredDelivery, sending: Awaitable[Receipt | None], send: Send) -> Receipt | None:
        """Awaits the attempt of a lookup, and checks a doubtful "not found" by asking for a known key.

        The doubt ends if that key is still found.

        Raises Unavailable or Throttled if the request for that key does, so that the lookup is tried again.
        """
        try:
            receipt = await sending
        except Rejected:
            await self._check_miss(lookup, send)
            raise
        if _has_data(lookup.exchange):
            self._remember(lookup)
        else:
            await self._check_miss(lookup, send)
        return receipt

    async def _check_miss(self, lookup: StoredDelivery, send: Send) -> None:
        exchange = lookup.exchange
        if exchange is None or not exchange.doubtful_miss:
            return
        known = await self._find_known(self._find_server(lookup.values))
        is_found = known is not None and self._may_repeat(known) and await _is_found_again(known, send)
        if is_found:
            exchange.doubtful_miss = ""

    def _may_repeat(self, lookup: StoredDelivery) -> bool:
        """Whether the request changes nothing when it comes again. An old PUT would overwrite newer values."""
        spec = self._spec
        if spec.only_reads or "reads" in spec.traits:
            return True
        return "writes" not in spec.traits and bool(spec.safe_to_repeat or REPEATABLE_KEY in lookup.values)

    def _remember(self, lookup: StoredDelivery) -> None:
        self._last_found[self._find_server(lookup.values)] = lookup
        if len(self._last_found) > MAX_SERVERS:
            del self._last_found[next(iter(self._last_found))]

    async def _find_known(self, server: str) -> StoredDelivery | None:
        """Returns the last lookup that this server has answered with data, also before the start of the bus."""
        if server not in self._last_found and not self._has_read_store:
            stored = await self._store.query(read_found_lookups, self._spec.name)
            self._has_read_store = True
            for lookup in stored:
                self._last_found.setdefault(self._find_server(lookup.values), lookup)
        return self._last_found.get(server)


async def _is_found_again(known: StoredDelivery, send: Send) -> bool:
    repeat = replace(known, expires=None)
    try:
        await send(repeat)
    except Unavailable, Throttled:
        raise
    except DeliveryError, NeedsAttention:
        return False
    return _has_data(repeat.exchange)


def _has_data(exchange: Exchange | None) -> bool:
    return exchange is not None and exchange.status == HTTPStatus.OK and not exchange.unexpected
