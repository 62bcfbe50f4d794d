"""Sends each sender a summary of its rejected messages once per period, through the route of `[defaults] digests`."""

import json
import sqlite3
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Final

from msgspec import Struct, to_builtins

from esb.admin.store.held_causes import MAX_CAUSES, name_cause
from esb.clock import Clock
from esb.config.model import Config
from esb.config.pseudonyms import build_mask
from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.rows import IS_HELD, unpack_values
from esb.engine.store.staged import inherited
from esb.engine.store.store import Store
from esb.errors import EsbError, describe
from esb.groups import group_pairs
from esb.message.masking import Mask
from esb.message.source_names import receiving_source
from esb.plugin.sources import Accept, Incoming

IDS_PER_GROUP: Final = 5

_IN = f"""FROM message m INDEXED BY message_held WHERE {IS_HELD}
AND state = 'quarantined' AND closed_at > :since AND closed_at <= :until"""
_OF = f"AND source_of({opened(inherited.SOURCE)}, route) IN (SELECT value FROM json_each(:sources))"
"""Comes last in the query, so that it runs only on the rows that are left."""
_GROUPS = f"""SELECT route, fingerprint, count(*), max({opened("reason")}), max(id) {_IN} {_OF}
GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT {MAX_CAUSES}"""
_IDS = f"SELECT uid {_IN} AND route = :route AND fingerprint IS :print {_OF} ORDER BY id LIMIT {IDS_PER_GROUP}"

SETTLE_S: Final = 10.0
"""The last messages of a period may be written this long after its end."""


class RejectedGroup(Struct, frozen=True):
    """Messages of one route that broke one rule ("": none of a contract), and the ids of the first few. `file`, `field`
    and `code` are those of the newest."""

    route: str
    rule: str
    file: str
    field: str
    code: str
    reason: str
    count: int
    ids: Sequence[str]


def read_rejected(
    db: sqlite3.Connection, sources: Sequence[str], since: float, until: float, mask: Mask
) -> list[RejectedGroup]:
    """Quarantined messages of these sources, grouped by rule, the largest group first."""
    db.create_function("source_of", 2, lambda source, route: receiving_source(unpack_values(source), route))
    given = {"sources": json.dumps(list(sources)), "since": since, "until": until}
    found = []
    for route, mark, count, reason, newest in db.execute(_GROUPS, given).fetchall():
        [example] = db.execute("SELECT uid FROM message WHERE id = ?", (newest,)).fetchone()
        ids = [uid for (uid,) in db.execute(_IDS, {**given, "route": route, "print": mark and index_of(db, mark)})]
        names = name_cause(db, example, mask)
        found.append(RejectedGroup(route=route, reason=mask.text(reason), count=count, ids=ids, **names))
    return found


class SenderDigests:
    """Sends each sender a periodic summary of its quarantined messages.

    The end of a period is committed with its digest: each period is sent once, also after a crash. `make_acceptor`
    returns the acceptor of a route for the name of a source.
    """

    def __init__(self, store: Store, clock: Clock, make_acceptor: Callable[[str, str], Accept]) -> None:
        self._store = store
        self._clock = clock
        self._make_acceptor = make_acceptor
        self._sent_until: dict[str, float] = {}

    async def send_due(self, config: Config) -> None:
        """Sends the digests whose period has ended. Raises EsbError when one could not be sent; the next call tries
        again."""
        failed = ""
        for sender, (sources, period) in find_senders(config).items():
            until = (self._clock.now() - SETTLE_S) // period * period
            if self._sent_until.get(sender, 0.0) >= until:
                continue
            try:
                await self._send(config, sender, sources, until)
                self._sent_until[sender] = until
            except EsbError as error:
                failed = f"the digest for {sender} is not sent yet: {describe(error)}"
        if failed:
            raise EsbError(failed)

    async def _send(self, config: Config, sender: str, sources: list[str], until: float) -> None:
        name = f"digest.{sender}"
        since = float(await self._store.sources.checkpoint(name) or 0.0)
        found = await self._store.query(read_rejected, sources, since, until, build_mask(config))
        if not found:
            return
        digest = {
            "sender": sender,
            "since": _format_time(since) if since else None,
            "until": _format_time(until),
            "count": sum(item.count for item in found),
            "groups": to_builtins(found),
        }
        message = Incoming(
            body=json.dumps(digest).encode(),
            about={"name": sender, "path": {}, "query": {}},
            source_id=f"{name}.{until:.0f}",
            may_differ=True,
            checkpoint=str(until).encode(),
            media_type="application/json",
        )
        await self._make_acceptor(config.defaults.digests, name)(message)


def find_senders(config: Config) -> dict[str, tuple[list[str], float]]:
    """The sources and the period in seconds of each sender."""
    routes = config.routes.values() if config.defaults.digests else ()
    sources = group_pairs(
        (source.sender, (name, float(source.digest)))
        for route in routes
        for name, source in config.named_sources(route.name).items()
        if source.sender
    )
    return {sender: ([name for name, _ in own], min(period for _, period in own)) for sender, own in sources.items()}


def _format_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="seconds")
