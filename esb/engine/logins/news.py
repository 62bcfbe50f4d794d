"""Tells the other workers and nodes of each refused login, and of its end: the partner sees one account."""

from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.peers import BackgroundBroadcasts, Peers

MESSAGE_KIND: Final = "login"


class LoginNews(Struct, frozen=True):
    """The message that tells other workers and nodes of a refused login at a component. With an empty `reason` it tells
    of a success after refusals.
    """

    node: str
    component: str
    reason: str
    probe_s: float
    session_code: str = ""
    """The code of the error, if the opening of a session was refused."""


class LoginPeers:
    """Broadcasts refused and successful logins to the other workers and nodes, and decodes their messages.

    A lost message costs only a further attempt, so none is repeated.
    """

    def __init__(self) -> None:
        self.group: Peers | None = None
        self._broadcasts = BackgroundBroadcasts(MESSAGE_KIND)

    @property
    def count(self) -> int:
        """The number of workers or nodes in the group, including this one."""
        return 1 if self.group is None else len(self.group.other_ids) + 1

    @property
    def rank(self) -> int:
        """The position of this worker or node in the group, counted from 1, or 0 when it is alone."""
        group = self.group
        if group is None or not group.other_ids:
            return 0
        return 1 + sum(other < group.local_id for other in group.other_ids)

    def send(self, component: str, reason: str = "", probe_s: float = 0.0, *, session_code: str = "") -> None:
        """Broadcasts a refusal in the background, or a success if `reason` is empty."""
        if self.group is not None:
            news = LoginNews(self.group.local_id, component, reason, float(probe_s), session_code)
            self._broadcasts.send(self.group, msgspec.json.encode(news))

    def read(self, body: bytes) -> LoginNews | None:
        """Decodes the message of another worker or node. Returns None for one of this member, or of another version."""
        with suppress(msgspec.DecodeError):
            news = msgspec.json.decode(body, type=LoginNews)
            if self.group is not None and news.node != self.group.local_id:
                return news
        return None
