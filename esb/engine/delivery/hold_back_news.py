"""Tells the other workers and nodes that a target is held back: the partner sees one client."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.delivery.hold_back import ALL_SERVERS, HoldBack
from esb.engine.peers import BackgroundBroadcasts, Peers

MESSAGE_KIND: Final = "held back"


class HoldBackNews(Struct, frozen=True):
    """The message that holds back a server of a target. With zero `seconds` it releases the whole target.

    It has no time of day, because the clocks of nodes may differ.
    """

    node: str
    target: str
    server: str
    seconds: float
    code: str


class HoldBackPeers:
    """Sends `HoldBackNews` to the other workers and nodes, and applies the news that they send.

    `find` returns the `HoldBack` of a target, if it runs here.

    A lost message costs only a few further requests, so none is repeated.
    """

    def __init__(self, group: Peers, find: Callable[[str], HoldBack | None]) -> None:
        self._group = group
        self._find = find
        self._broadcasts = BackgroundBroadcasts(MESSAGE_KIND)
        group.message_handlers[MESSAGE_KIND] = self._on_news

    def share(self, target: str, server: str, seconds: float, code: str) -> None:
        """Holds back a server of a target at the other workers and nodes."""
        news = HoldBackNews(node=self._group.local_id, target=target, server=server, seconds=seconds, code=code)
        self._broadcasts.send(self._group, msgspec.json.encode(news))

    def held_back_until(self, target: str) -> float:
        """Returns the time until which a whole target is held back, or 0 if it is not."""
        hold_back = self._find(target)
        period = None if hold_back is None else hold_back.current()
        return 0.0 if period is None else period.until

    def release(self, target: str) -> None:
        """Lets a target that is held back get deliveries at once, here and at the other workers and nodes."""
        hold_back = self._find(target)
        if hold_back is not None:
            hold_back.release()
        self.share(target, ALL_SERVERS, 0.0, "")

    async def _on_news(self, body: bytes) -> None:
        with suppress(msgspec.DecodeError):  # a message of another version
            news = msgspec.json.decode(body, type=HoldBackNews)
            hold_back = self._find(news.target)
            if hold_back is None or news.node == self._group.local_id:
                return
            if news.seconds:
                hold_back.extend(news.server, news.seconds, news.code)
            else:
                hold_back.release()
