"""Receives the messages of a queue, and keeps them invisible to other receivers until they are deleted."""

import asyncio
import math
import re
from collections import OrderedDict
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import batched
from typing import Any, Final

from esb_plugins.adapters.aws.batches import MAX_ENTRIES
from esb_plugins.adapters.aws.options import AwsOptions
from esb_plugins.adapters.aws.service import ServiceError
from esb_plugins.adapters.aws.sqs_queue import Queue, open_queue
from esb_plugins.adapters.aws.sqs_target import entry_error
from esb_plugins.adapters.outcomes import result_or_raise
from msgspec import Struct

from esb import Context, DeliveryError, Unavailable

MAX_WAIT_S: Final = 20
DEFAULT_VISIBILITY_S: Final = 30
"""Replaces a visibility timeout of 0, with which every request would return the same messages."""
PARALLEL_REQUESTS: Final = 4
RELEASE_TIMEOUT_S: Final = 2.0
RETRY_DELAY_S: Final = 1.0
MAX_REMEMBERED_DELETIONS: Final = 10_000
MAX_DELETIONS: Final = 3
"""A message that comes back after so many confirmed deletions is a problem. A standard queue may repeat one once."""
_ONE_RECEIVE: Final = re.compile(r'"maxReceiveCount"\s*:\s*"?1\b')
_EXPIRED: Final = ("ReceiptHandleIsInvalid", "InvalidParameterValue", "MessageNotInflight")

SqsMessage = Mapping[str, Any]


class Lease(Struct):
    """The hold on a received message, which keeps it invisible to other receivers.

    `handle` is the newest receipt handle of a message. `since` is the time of the last extension.
    """

    handle: str
    since: float


class Leases:
    """Receives and deletes the messages of an SQS queue, and extends their visibility timeout in between.

    `lost` is the error that has ended the extensions. `unfetched` has the messages of a `receive` that has not
    returned. `redrive` is the redrive policy of the queue. Each method raises DeliveryError.
    """

    def __init__(self, queue: Queue, visibility_s: int, wait_s: int, redrive: str, context: Context) -> None:
        self.queue = queue
        self.lost: DeliveryError | None = None
        self.unfetched: list[SqsMessage] = []
        self._least_returns = 1 if _ONE_RECEIVE.search(redrive) else 0
        self._lack_of_room = context.lack_of_room
        self._visibility_s = visibility_s
        self._wait_s = wait_s
        self._clock = context.clock
        self._log = context.logger("aws")
        self._held: dict[str, Lease] = {}
        self._is_busy = False
        self._deleted_at = 0.0
        self._deletions: OrderedDict[str, int] = OrderedDict()
        self._undeleted_until = -math.inf
        self._requests = asyncio.Semaphore(PARALLEL_REQUESTS)

    async def lack_of_room(self) -> str:
        """Returns why backpressure forbids receiving from the SQS queue now, or an empty text.

        If the route has no room, it first waits a moment.
        """
        if self._lack_of_room():
            await self._clock.sleep(RETRY_DELAY_S)
        lack = self._lack_of_room()
        return lack and f"the source takes no messages until there is room: {lack}"

    @property
    def problem(self) -> str:
        """The text of the problem that the queue keeps messages whose deletion it confirms; "" if it does not."""
        if self._clock.now() >= self._undeleted_until:
            return ""
        return "messages come again and again, although their deletion is confirmed. Check the rights of the user"

    def returns_of(self, message: SqsMessage) -> int:
        """Returns how often a message has gone back to its queue.

        A queue that allows only one receive gives up a message at its first return, so each counts as returned.
        """
        count = message.get("Attributes", {}).get("ApproximateReceiveCount", "")
        return max(int(count) - 1 if re.fullmatch(r"\d{1,9}", count) else 0, self._least_returns)

    async def receive(self, limit: int) -> list[SqsMessage]:
        """Waits for messages. While the answers are full, several requests are made at once. A message that is held
        already is not returned again."""
        if self._is_busy and limit > MAX_ENTRIES:
            answers = await _all(self._receive(MAX_ENTRIES, 1) for _ in range(PARALLEL_REQUESTS))
        else:
            answers = [await self._receive(min(limit, MAX_ENTRIES), self._next_wait_s())]
        self._is_busy = all(len(answer) == MAX_ENTRIES for answer in answers)
        messages, self.unfetched = self.unfetched, []
        return messages

    async def delete(self, messages: Iterable[SqsMessage]) -> None:
        """Deletes stored messages from the queue.

        An entry that fails is tried once more. A message whose receipt handle has expired comes again.
        """
        ids = [message["MessageId"] for message in messages]
        leases = [lease for message_id in ids if (lease := self._held.pop(message_id, None))]
        if leases:
            self._deleted_at = self._clock.now()
        self._count_deletions(ids)
        failed = await self._change("delete_message_batch", leases)
        failed = await self._change("delete_message_batch", [lease for lease, _ in failed])
        for _, error in failed:
            if not (isinstance(error, ServiceError) and error.name in _EXPIRED):
                raise Unavailable(f"a stored message cannot be deleted: {error}")
        if failed:
            self._log.warning("%d stored messages will come again, as duplicates: %s", len(failed), failed[0][1])

    def _count_deletions(self, ids: Sequence[str]) -> None:
        """Counts how often each of the latest messages is deleted, and notes a problem if that is too often."""
        for message_id in ids:
            self._deletions[message_id] = self._deletions.pop(message_id, 0) + 1
            if self._deletions[message_id] > MAX_DELETIONS:
                self._undeleted_until = self._clock.now() + 2 * (self._visibility_s + self._wait_s)
        while len(self._deletions) > MAX_REMEMBERED_DELETIONS:
            self._deletions.popitem(last=False)

    def abandon(self, message: SqsMessage) -> None:
        """Stops extending the lease of a message. The message comes again when its visibility timeout ends."""
        self._held.pop(message["MessageId"], None)

    async def keep_invisible(self) -> None:
        """Extends each lease after a third of its time. Returns when the queue cannot be reached."""
        try:
            while True:
                await self._clock.sleep(self._visibility_s / 6)
                await self._extend(self._clock.now())
        except DeliveryError as error:
            self.lost = Unavailable(f"the visibility of messages cannot be extended: {error}")

    async def release(self) -> None:
        """Makes the messages that were not stored visible at once, if the queue answers."""
        with suppress(DeliveryError, TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT_S):
                await self._change("change_message_visibility_batch", list(self._held.values()), VisibilityTimeout=0)

    def _next_wait_s(self) -> int:
        """Returns how long the next request may wait for messages.

        Some servers do not end a wait when a deletion frees a FIFO group, so it is short around deletions.
        """
        is_deleting = self._held or self._clock.now() - self._deleted_at < MAX_WAIT_S
        return 1 if is_deleting else self._wait_s

    async def _extend(self, now: float) -> None:
        due = [lease for lease in self._held.values() if abs(now - lease.since) >= self._visibility_s / 3]
        for lease in due:
            lease.since = now
        failed = await self._change("change_message_visibility_batch", due, VisibilityTimeout=self._visibility_s)
        held = {lease.handle for lease in self._held.values()}
        if errors := [error for lease, error in failed if lease.handle in held]:
            self._log.warning("%d waiting messages may become visible again: %s", len(errors), errors[0])

    async def _receive(self, count: int, wait_s: int) -> list[SqsMessage]:
        response = await self.queue.service.call(
            "receive_message",
            QueueUrl=self.queue.url,
            MaxNumberOfMessages=count,
            WaitTimeSeconds=wait_s,
            VisibilityTimeout=self._visibility_s,
            MessageAttributeNames=["All"],
            AttributeNames=["All"],
            MessageSystemAttributeNames=["All"],
        )
        fresh = []
        now = self._clock.now()
        for message in response.get("Messages", ()):
            if not all(name in message for name in ("MessageId", "ReceiptHandle", "Body")):
                raise Unavailable(f"{self.queue.service.place} has sent a message without id, handle or body")
            if message["MessageId"] not in self._held:
                fresh.append(message)
            self._held[message["MessageId"]] = Lease(message["ReceiptHandle"], now)
        self.unfetched += fresh
        return fresh

    async def _change(self, operation: str, leases: Sequence[Lease], **fields: int) -> list[tuple[Lease, Exception]]:
        """Makes the batch requests for these leases, and returns those that have failed."""

        async def request(batch: Sequence[Lease]) -> list[tuple[Lease, Exception]]:
            entries = [{"Id": str(place), "ReceiptHandle": item.handle, **fields} for place, item in enumerate(batch)]
            async with self._requests:
                response = await self.queue.service.call(operation, QueueUrl=self.queue.url, Entries=entries)
            done = {item.get("Id") for item in response.get("Successful", ())}
            errors = {item.get("Id"): entry_error("SQS", item) for item in response.get("Failed", ())}
            return [
                (lease, errors.get(str(place)) or Unavailable("SQS has named no result for it"))
                for place, lease in enumerate(batch)
                if str(place) not in done
            ]

        answers = await _all(request(batch) for batch in batched(leases, MAX_ENTRIES, strict=False))
        return [failure for answer in answers for failure in answer]


async def _all(requests: Iterable[Any]) -> list[Any]:
    """Awaits all requests, and returns their results. Unlike `gather`, it raises an error only after all have ended."""
    answers = await asyncio.gather(*requests, return_exceptions=True)
    return [result_or_raise(answer) for answer in answers]


@asynccontextmanager
async def open_leases(name: str, options: AwsOptions, context: Context) -> AsyncIterator[Leases]:
    """Opens a queue for receiving, and keeps the received messages invisible during the block.

    It asks the queue for its visibility timeout and its redrive policy. Raises DeliveryError.
    """
    async with open_queue(name, options, context) as queue:
        [visibility_s] = await queue.numbers("VisibilityTimeout")
        wait_s = max(1, min(MAX_WAIT_S, int(options.answer_timeout / 2)))
        redrive = (await queue.attributes("RedrivePolicy")).get("RedrivePolicy", "")
        leases = Leases(queue, visibility_s or DEFAULT_VISIBILITY_S, wait_s, redrive, context)
        extending = asyncio.create_task(leases.keep_invisible())
        context.count_connections(1)
        try:
            yield leases
        finally:
            context.count_connections(-1)
            extending.cancel()
            await asyncio.wait([extending])
            await leases.release()
            if not extending.cancelled():
                extending.result()
