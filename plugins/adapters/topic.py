"""The source `topic`: reads the events that routes publish, each once and in order, from the stored position on."""

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from esb_plugins.adapters.start_time import read_start_time, start_warnings
from msgspec import Struct

from esb import Accept, Component, Context, Incoming, OptionError, hook

RETRY_DELAY_S = 1.0
"""Wait before events that were refused are submitted again."""


class TopicOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the source `topic`.

    `topic` is a name or a pattern: `*` stands for one word, `#` for any number of words. `start` says where a new
    subscription begins: with "new" events, with the "earliest" stored one, or at a time such as "2025-06-15T08:00:00Z".
    `bus` names another bus on the same RabbitMQ; its topics are meant then.
    """

    topic: str
    start: str = "new"
    bus: str | None = None

    @property
    def begin(self) -> str | float:
        """The start position; a time is given as seconds since the epoch. Raises ValueError."""
        if self.start in ("new", "earliest"):
            return self.start
        return read_start_time(self.start).timestamp()


class TopicSubscription:
    """Submits the events of a topic to its route.

    The position advances after the events are on disk as messages of the route. After a crash between the two steps the
    events are read again, and their source message ids prevent duplicates.
    """

    def __init__(self, context: Context) -> None:
        self._context = context

    async def run(self, accept: Accept) -> None:
        async with self._context.events() as events:
            while True:
                await self._accept_all(accept, await events.next())
                await events.confirm()

    async def _accept_all(self, accept: Accept, page: Sequence[Incoming]) -> None:
        """Returns when the route has accepted every event. A refused event is retried without limit, because a topic
        has no sender that could be notified."""
        while True:
            outcomes = await accept.many(page)
            page = [event for event, outcome in zip(page, outcomes, strict=True) if isinstance(outcome, Exception)]
            if not page:
                return
            await self._context.clock.sleep(RETRY_DELAY_S)


@asynccontextmanager
async def _open(options: TopicOptions, context: Context) -> AsyncIterator[TopicSubscription]:
    yield TopicSubscription(context)


def check_options(options: TopicOptions) -> None:
    """Raises OptionError for an invalid `start`."""
    try:
        options.begin  # noqa: B018  # it raises
    except ValueError as error:
        hint = 'write "new", "earliest", or a time such as "2025-06-15T08:00:00Z"'
        raise OptionError("start", f'"{options.start}" is not a valid start', hint, code="E601") from error


TOPIC = Component(
    kind="source",
    name="topic",
    about="Receives the events of a topic, each once and in order",
    options=TopicOptions,
    main="topic",
    source_fields=lambda options: ["topic", "event", "published", "route", "key"],
    open=_open,
    traits=lambda options: ["subscription"],
    trusted=True,
    check=check_options,
    zone_warnings=start_warnings,
    source_id_lifetime=lambda options: 6 * 3600.0,
    example='from = { topic = "order.*", name = "billing", start = "earliest" }',
)


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [TOPIC]
