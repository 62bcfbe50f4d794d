"""Describes the arrivals of a broker's messages that have no id, so that the store recognises those that return."""

import hashlib
import secrets
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from esb.plugin.sightings import DIGEST_BYTES, Sighting
from esb.plugin.sources import Incoming

NUMBER_BITS: Final = 62

Tokens = dict[bytes, list[int]]
"""The tokens of sightings, by their digest."""


def label_of(message: Incoming) -> str | None:
    """Returns the text that tells a message from others with the same body; None if it has an id of its own."""
    if message.label is not None:
        return message.label
    has_id = message.source_id is not None or message.position is not None or message.once is not None
    return None if has_id else repr(sorted(message.headers.items(), key=repr))


class Sighter:
    """Gives a `Sighting` to each message without an id that a `Consumer` submits.

    A message that was submitted and not acknowledged is certain to come again, and then gets its token back. Equal
    messages can stand for each other, so the tokens are kept by digest."""

    def __init__(self, has_other_readers: Callable[[], bool]) -> None:
        self._has_sighted = False
        self._has_seen_id = False
        self._has_other_readers = has_other_readers
        self._session = 0
        self._last_token = secrets.randbits(NUMBER_BITS)
        self._waiting: Tokens = {}
        self._unacknowledged: Tokens = {}
        self._returning: Tokens = {}

    @property
    def has_only_ids(self) -> bool:
        """Whether the present session has had messages, and each of them had an id."""
        return self._has_seen_id and not self._has_sighted

    def begin_session(self) -> None:
        """Starts a session, in which the broker returns the messages that the last one has left."""
        for left in (self._waiting, self._unacknowledged):
            for digest, tokens in left.items():
                self._returning.setdefault(digest, []).extend(tokens)
            left.clear()
        self._session = secrets.randbits(NUMBER_BITS)
        self._has_sighted = False
        self._has_seen_id = False

    def describe(self, message: Incoming) -> Incoming:
        """Returns the message with its sighting. A message with an id of its own needs none."""
        label = label_of(message)
        if label is None:
            self._has_seen_id = True
            return message
        body_digest = message.sha256
        if not body_digest and isinstance(message.body, bytes):
            body_digest = hashlib.sha256(message.body).digest()
        digest = hashlib.sha256(body_digest + label.encode(errors="surrogatepass")).digest()[:DIGEST_BYTES]
        return replace(message, sha256=body_digest, sighting=self._sight(digest, has_returned=message.redelivered))

    def expect_retry(self, message: Incoming) -> None:
        """Remembers a message that waits to be submitted again. It may be stored, if the outcome was unknown."""
        _add_token(self._waiting, message)

    def expect_return(self, message: Incoming) -> None:
        """Remembers a message that is stored, and that this session cannot acknowledge."""
        _add_token(self._unacknowledged, message)

    def _sight(self, digest: bytes, *, has_returned: bool) -> Sighting:
        if not has_returned:  # returned messages come first, so another consumer has got those that are still expected
            self._returning.clear()
        self._has_sighted = True
        earlier_token = _take_token(self._waiting, digest) or _take_token(self._returning, digest)
        self._last_token += 1
        return Sighting(
            digest=digest,
            session=self._session,
            token=earlier_token or self._last_token,
            is_retry=earlier_token is not None,
            has_returned=has_returned,
            may_be_elsewhere=has_returned and self._has_other_readers(),
        )


def _add_token(tokens: Tokens, message: Incoming) -> None:
    if message.sighting is not None:
        tokens.setdefault(message.sighting.digest, []).append(message.sighting.token)


def _take_token(tokens: Tokens, digest: bytes) -> int | None:
    """Removes and returns the oldest token of this digest, if there is one."""
    if digest not in tokens:
        return None
    token = tokens[digest].pop(0)
    if not tokens[digest]:
        del tokens[digest]
    return token
