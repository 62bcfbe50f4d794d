"""A target that sends deliveries as the entries of batch requests, each with a result of its own."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, Protocol

from esb_plugins.adapters.aws.service import ServiceError
from esb_plugins.adapters.outcomes import result_or_raise
from msgspec import Struct

from esb import Delivery, DeliveryError, Receipt, Rejected, Unavailable

MAX_ENTRIES: Final = 10
_ABOUT_CONTENT: Final = frozenset(
    {
        "BatchRequestTooLong",
        "InvalidArgument",
        "InvalidAttributeName",
        "InvalidAttributeValue",
        "InvalidMessageContents",
        "InvalidParameterValue",
        "InvalidParameterValueException",
        "MalformedDetail",
        "MissingParameter",
        "RedactionFailure",
        "ValidationError",
        "ValidationException",
    }
)

Result = Receipt | Exception


class Entry(Struct, frozen=True):
    """One delivery as an entry of a batch request.

    `size` is the bytes that the service counts. The entries of one `group` must arrive in order.
    """

    fields: Mapping[str, Any]
    size: int
    group: str | None = None


class Batches(Protocol):
    """The interface to the batch request of one AWS service, such as SendMessageBatch of SQS."""

    max_bytes: int

    async def prepare(self) -> None:
        """Makes the requests that must come before a batch. Raises DeliveryError."""
        ...

    def to_entry(self, delivery: Delivery, body: bytes, /) -> Entry:
        """Converts a delivery to an entry of the request. Raises Rejected if the service cannot take it."""
        ...

    async def send(self, entries: Sequence[Entry], /) -> Sequence[Result]:
        """Sends one batch request, and returns the result of each entry. Raises DeliveryError for the whole request."""
        ...


def next_batch(entries: Mapping[int, Entry], max_count: int, max_bytes: int) -> list[int]:
    """The keys of the first entries that fit into one request. It has one entry of a group at most, because the service
    would accept the second also when it refuses the first."""
    keys: list[int] = []
    groups: set[str] = set()
    for key, entry in entries.items():
        if entry.group in groups:
            continue
        max_bytes -= entry.size
        if keys and (max_bytes < 0 or len(keys) == max_count):
            break
        keys.append(key)
        if entry.group is not None:
            groups.add(entry.group)
    return keys


def is_about_content(error: Exception) -> bool:
    """Whether the service has refused the content of a request, so that a repeat would fail too."""
    return isinstance(error, ServiceError) and (error.name in _ABOUT_CONTENT or error.status == 413)


def too_large(size: int, limit: int) -> Rejected:
    return Rejected(f"the message has {size} bytes, and AWS takes {limit}", code="D961")


class EntryTarget:
    """A target that sends deliveries in batch requests, and gives each delivery its own result.

    A request that is refused for its content is repeated entry by entry, so that only the cause is a dead letter.
    """

    def __init__(self, batches: Batches) -> None:
        self._batches = batches

    async def deliver(self, delivery: Delivery) -> Receipt:
        [result] = await self.deliver_many([delivery])
        return result_or_raise(result)

    async def deliver_many(self, batch: Sequence[Delivery]) -> Sequence[Result]:
        results: dict[int, Result] = {}
        await self.deliver_pipelined(dict(enumerate(batch)), results)
        return [results[key] for key in range(len(batch))]

    async def deliver_pipelined(self, deliveries: Mapping[int, Delivery], results: dict[int, Result]) -> None:
        for delivery in deliveries.values():
            delivery.exchange.is_unsent = True
        waiting = await self._entries(deliveries, results)
        try:
            if waiting:
                await self._batches.prepare()
        except DeliveryError as error:
            results.update(dict.fromkeys(waiting, _unsent(error)))
            return
        max_count = MAX_ENTRIES
        while keys := next_batch(waiting, max_count, self._batches.max_bytes):
            for key in keys:
                deliveries[key].exchange.is_unsent = False
            try:
                outcomes = await self._batches.send([waiting[key] for key in keys])
            except DeliveryError as error:
                if not is_about_content(error):
                    results.update(dict.fromkeys(waiting, _unsent(error)) | dict.fromkeys(keys, error))
                    return
                if len(keys) > 1:
                    max_count = 1
                    continue
                outcomes = [error]
            for key, outcome in zip(keys, outcomes, strict=True):
                _settle(key, outcome, waiting, results)

    async def _entries(self, deliveries: Mapping[int, Delivery], results: dict[int, Result]) -> dict[int, Entry]:
        """Converts deliveries to entries. A delivery that the service cannot take gets its error in `results`."""
        entries = {}
        limit = self._batches.max_bytes
        for key, delivery in deliveries.items():
            try:
                if delivery.size > limit:
                    raise too_large(delivery.size, limit)
                entry = self._batches.to_entry(delivery, await delivery.body())
                if entry.size > limit:
                    raise too_large(entry.size, limit)
                entries[key] = entry
            except Rejected as error:
                results[key] = error
        return entries


def _settle(key: int, outcome: Result, waiting: dict[int, Entry], results: dict[int, Result]) -> None:
    """Records the result of an entry. When it must be sent again, the rest of its group is not sent now."""
    group = waiting.pop(key).group
    if isinstance(outcome, Exception) and is_about_content(outcome):
        outcome = Rejected(str(outcome))
    results[key] = outcome
    if group is not None and not isinstance(outcome, Receipt | Rejected):
        for later in [other for other, entry in waiting.items() if entry.group == group]:
            del waiting[later]
            results[later] = Unavailable("it waits for an earlier message of its group")


def _unsent(error: DeliveryError) -> DeliveryError:
    """The error for the deliveries that were not in the request that has failed."""
    return Unavailable(str(error)) if error.code.startswith("D45") else error
