"""Frames that were received and not acknowledged yet, with the state of each of their deliveries."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence

from msgspec import Struct

from esb.engine.store.records import DeliveryState
from esb.features.cluster.nodes.receipts import SendingKey, sending_key
from esb.features.cluster.rabbitmq.interfaces import ReceivedFrame
from esb.features.cluster.rabbitmq.wire_format import WireDelivery


class UnackedFrame(Struct, eq=False):
    """A frame and the number of its deliveries without an outcome. `received_at` is the time of the event loop."""

    frame: ReceivedFrame
    node: str
    remaining: int
    received_at: float


class UnackedFrames:
    """Tracks the deliveries of received frames, and acknowledges each frame when it is finished.

    Gives each delivery a negative number, so that it is not confused with a row of this store. A frame is
    acknowledged when the outcome of its last delivery is at its accepting node.
    """

    def __init__(self, acknowledge: Callable[[ReceivedFrame], Awaitable[None]]) -> None:
        self._acknowledge = acknowledge
        self._numbers = itertools.count(1)
        self._deliveries: dict[int, tuple[UnackedFrame, WireDelivery]] = {}
        self._number_of: dict[SendingKey, int] = {}
        self._outcomes: dict[SendingKey, DeliveryState] = {}
        self._settled: dict[int, UnackedFrame] = {}
        self._reported_early: set[int] = set()
        self._frame_count = 0
        self._ack_tasks: set[asyncio.Future[None]] = set()

    def __len__(self) -> int:
        return len(self._deliveries)

    @property
    def idle(self) -> bool:
        """Whether there is no frame, and all acknowledgements were sent."""
        return not self._deliveries and not self._frame_count and not self._ack_tasks

    def add(
        self, frame: ReceivedFrame, node: str, deliveries: Sequence[WireDelivery]
    ) -> Iterator[tuple[int, WireDelivery]]:
        """Adds a frame and yields its new deliveries with their numbers. A delivery that is here already and was sent
        again belongs to this frame from now on; of its two copies the newer one wins."""
        entry = UnackedFrame(frame, node, len(deliveries), asyncio.get_running_loop().time())
        self._frame_count += 1
        for delivery in deliveries:
            sending = sending_key(node, delivery)
            number = self._number_of.get(sending)
            if number is not None:
                earlier, known = self._deliveries[number]
                self._deliveries[number] = (entry, known if 0 < delivery.due < known.due else delivery)
                self._count_down(earlier)
                continue
            number = -next(self._numbers)
            self._number_of[sending] = number
            self._deliveries[number] = (entry, delivery)
            yield number, delivery

    def get(self, number: int) -> tuple[UnackedFrame, WireDelivery] | None:
        """The frame of a delivery, and the delivery as it was received. None when its frame was dropped."""
        return self._deliveries.get(number)

    def set_outcome(self, number: int, state: DeliveryState) -> None:
        """Records the outcome of a delivery, which is being written."""
        frame, delivery = self._deliveries[number]
        self._outcomes[sending_key(frame.node, delivery)] = state

    def unwritten_outcome(self, node: str, delivery: WireDelivery) -> DeliveryState | None:
        """The outcome that is being written for a delivery, if any."""
        return self._outcomes.get(sending_key(node, delivery))

    def mark_settled(self, number: int) -> None:
        """Records that the outcome is on disk."""
        frame, delivery = self._deliveries.pop(number)
        sending = sending_key(frame.node, delivery)
        del self._number_of[sending]
        self._outcomes.pop(sending, None)
        self._settled[number] = frame
        if number in self._reported_early:
            self._reported_early.discard(number)
            self.mark_reported(number)

    def mark_reported(self, number: int) -> None:
        """Records that the outcome is at the accepting node, which may be known before `mark_settled` is called. The
        last one acknowledges the frame."""
        if number in self._deliveries:
            self._reported_early.add(number)
        elif number in self._settled:
            self._count_down(self._settled.pop(number))

    def _count_down(self, frame: UnackedFrame) -> None:
        frame.remaining -= 1
        if frame.remaining:
            return
        self._frame_count -= 1
        task = asyncio.ensure_future(self._acknowledge(frame.frame))
        self._ack_tasks.add(task)
        task.add_done_callback(self._ack_tasks.discard)

    def clear(self) -> None:
        """Drops all frames: the broker sends them again."""
        self._deliveries.clear()
        self._number_of.clear()
        self._outcomes.clear()
        self._settled.clear()
        self._reported_early.clear()
        self._frame_count = 0
