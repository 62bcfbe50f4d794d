"""All that a store calls in the bus that runs it."""

from collections.abc import Callable, Collection, Mapping, Sequence

from msgspec import Struct

from esb.engine.store.outbox.accounting import Entry
from esb.engine.store.outbox.lifecycle import OnSettled
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.outbox.record_keys import RecordKeys
from esb.engine.store.outbox.transaction import SavePlans
from esb.engine.store.records import NewMessage, Stored
from esb.engine.store.retention import DeleteExpired
from esb.engine.store.staged.replies import NO_SENDERS, Senders


class StoreEvents(Struct, eq=False, kw_only=True):
    """The functions that a store calls. No field has a default, so that a bus cannot leave one out."""

    # On the event loop, when a commit is on disk:
    on_stored: Callable[[NewMessage, Stored], None]
    """Gets each acceptance in order: before its sender gets the result, and also when that no longer waits."""
    on_staged: Callable[[NewMessage], None]
    """Then gets a message that waits at a stage for the rest of its planning."""
    on_key_request: Callable[[], None]
    """Is called instead for a message that waits for another node's decision on its idempotency key."""
    on_delayed: Callable[[str], None]
    """Gets the target of new deliveries that are not due yet."""
    on_divided: Callable[[str, int], None]
    """Gets the target and the row of a waiting delivery whose part of many rows was divided."""
    on_answer: Callable[[int], None]
    """Gets the row of a message whose request a route has answered."""
    on_reply: Callable[[str, bytes], None]
    """Gets each reply for a sender."""
    on_published: Callable[[], None]
    """Is called for new events of topics."""
    on_responses: Callable[[], None]
    """Is called for responses of targets that have become messages."""
    on_turns: Callable[[Collection[str]], None]
    """Gets the stages of messages whose turn has come."""
    on_counted: Callable[[Mapping[Entry, int]], None]
    """Gets the accounting entries of each commit."""
    on_unknown_commit: Callable[[], None]
    """Follows a batch that may be on disk although its COMMIT has failed."""

    # In or for a transaction:
    on_settled: Sequence[OnSettled]
    on_dead: Sequence[OnSettled]
    prune: Sequence[DeleteExpired]
    senders: Senders
    save_plans: SavePlans | None
    new_guard: Callable[[], NewerValues] | None
    """Makes a guard for the running configuration."""
    read_records: Callable[[], RecordKeys] | None
    """Gives the records of the running configuration. Without them, pruning leaves the index as it is."""


def without_bus() -> StoreEvents:
    """The null object for a store that no bus runs, such as one that a command has opened."""

    def ignore(*arguments: object) -> None:
        """Does nothing: the next bus reads the store when it starts."""

    return StoreEvents(
        on_stored=ignore,
        on_staged=ignore,
        on_key_request=ignore,
        on_delayed=ignore,
        on_divided=ignore,
        on_answer=ignore,
        on_reply=ignore,
        on_published=ignore,
        on_responses=ignore,
        on_turns=ignore,
        on_counted=ignore,
        on_unknown_commit=ignore,
        on_settled=(),
        on_dead=(),
        prune=(),
        senders=NO_SENDERS,
        save_plans=None,
        new_guard=None,
        read_records=None,
    )
