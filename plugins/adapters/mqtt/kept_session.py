"""Gives received MQTT messages ids for deduplication, from a saved record of the source's persistent session at the
broker.

MQTT has no id for a message. A packet id is free again after its acknowledgement, and the flag DUP says only that the
broker has tried before, not that the message has arrived. So a packet id identifies a message only at a broker that
counts its ids up. In doubt a message gets a new id, and the store compares it with the messages that it has.
"""

import hashlib
from collections.abc import Sequence
from typing import Final
from uuid import uuid4

import msgspec
from esb_plugins.adapters.broker_headers import lasting_digest
from esb_plugins.adapters.mqtt.packets import Received
from esb_plugins.adapters.mqtt.topics import matches
from msgspec import Struct, field
from msgspec.structs import replace

ID_PROPERTY: Final = "message-id"
"""The user property with a publisher's own id of a message. The target sends the delivery id in it."""
PACKET_IDS: Final = 65_535
MAX_PREFETCH: Final = 1000
MAX_REPEATS: Final = 10_000
"""The newest packet ids among which a repeat is looked for. mosquitto may send far more than `prefetch` at once."""
MIN_GAPLESS: Final = 100
"""After so many packet ids in a row, a gap means that the broker has dropped messages."""
LOSS_LIFETIME_S: Final = 86_400.0
"""A loss is shown as a problem for this long."""


def _token() -> str:
    return uuid4().hex[:16]


def publisher_id(message: Received) -> str:
    return next((value for name, value in message.properties if name.lower() == ID_PROPERTY), "")


class Losses(Struct, frozen=True, kw_only=True):
    """The signs that the MQTT broker has lost messages: gaps in its packet ids, or the loss of the persistent session.

    Gaps are added up until a day has passed without one. A time is 0 without a loss.
    """

    skipped_ids: int = 0
    last_gap_at: float = 0.0
    session_lost_at: float = 0.0

    def with_gap(self, skipped_ids: int, now: float) -> Losses:
        earlier = self.skipped_ids if now - self.last_gap_at < LOSS_LIFETIME_S else 0
        return replace(self, skipped_ids=earlier + skipped_ids, last_gap_at=now)

    def problems(self, now: float) -> list[str]:
        gaps = f"has skipped {self.skipped_ids} packet ids in all, so it has probably dropped as many messages"
        session = "has lost the session, and with it the messages that waited there"
        losses = ((self.session_lost_at, session), (self.last_gap_at, gaps))
        return [f"D932 the broker {text}" for time, text in losses if time and now - time < LOSS_LIFETIME_S]


class Record(Struct, kw_only=True):
    """The state that an MQTT source saves to recognise redelivered messages after a reconnect or restart: its session
    at the broker, its topic filters, and the last packet id.

    A series is a run of rising packet ids; `number` counts along it, and does not begin again at 65535.
    """

    client: str
    """The broker and the client id."""
    session: str = field(default_factory=_token)
    filters: list[str] = []
    """All filters that the session may have."""
    live_filters: list[str] = []
    """Filters that have brought a message which is not retained. Their retained messages have come before it."""
    series: str = ""
    number: int = 0
    packet_id: int = 0
    reuses_ids: bool = False
    """The broker has gone back to an earlier packet id in this session."""
    has_freed_ids: bool = False
    """A packet of the series may have been acknowledged. Until then the broker cannot use its ids again."""
    gapless: int = 0
    """The packet ids in a row that have come without a gap. From MIN_GAPLESS on, a gap does not end the row."""
    losses: Losses = Losses()

    @classmethod
    def of(cls, checkpoint: bytes | None, client: str) -> Record | None:
        """Decodes the session state from the source's saved checkpoint.

        Returns None if the checkpoint does not belong to this client.
        """
        try:
            record = msgspec.json.decode(checkpoint or b"", type=cls)
        except msgspec.DecodeError:
            return None
        return record if record.client == client else None

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


class Identifier:
    """Gives each MQTT message of one connection an id for deduplication, so that a redelivery gets the same id as
    before.

    It takes the messages in the order of arrival, and updates the session's `record`. That must be saved before these
    messages are stored. `skipped_ids` counts packet ids that never came.
    """

    def __init__(self, record: Record, *, resends_retained: bool) -> None:
        self._record = record
        self._old_filters: Sequence[str] = tuple(record.live_filters) if resends_retained else ()
        self._last_repeat: int | None = None
        self._may_repeat = bool(record.series)
        self.skipped_ids = 0

    def identify(self, message: Received) -> str | None:
        """Returns the id by which duplicates of this MQTT message are recognised (its source message id).

        Returns None for a retained message that the session has got before, and that is not to be stored.
        """
        record = self._record
        place = self._place(message) if message.packet_id else _token()
        if message.is_retained and message.packet_id and not message.is_redelivered and self._is_old(message.topic):
            return None
        if message.packet_id and not message.is_retained and len(record.live_filters) < len(record.filters):
            live = record.live_filters
            live += [name for name in record.filters if name not in live and matches(name, message.topic)]
        digest = hashlib.sha256(b"%b\0%b" % (message.topic.encode(), message.body)).hexdigest()[:32]
        if own := publisher_id(message):
            return f"id/{own[:100]}/{lasting_digest(message.properties)}/{digest}"
        return f"retained/{record.session}/{digest}" if message.is_retained else f"{place}/{digest}"

    def _is_old(self, topic: str) -> bool:
        return any(matches(name, topic) for name in self._old_filters)

    def _place(self, message: Received) -> str:
        """Turns an MQTT packet id, which the broker reuses, into an id that stays unique, and notes the packet in the
        session's record.

        The id is `SERIES/NUMBER`: a random name for the present run of rising packet ids, and the count within that
        run. Only a redelivery gets an id that was given before.
        """
        record = self._record
        number = record.number - (record.packet_id - message.packet_id) % PACKET_IDS
        if self._may_repeat and message.is_redelivered and self._is_repeat(number, message.packet_id):
            self._last_repeat = number
            return f"{record.series}/{number}"
        self._may_repeat = False
        step = (message.packet_id - record.packet_id) % PACKET_IDS
        if record.series and 0 < step <= PACKET_IDS // 2:
            self.skipped_ids += step - 1 if record.gapless >= MIN_GAPLESS else 0
            record.gapless = record.gapless + 1 if step == 1 or record.gapless >= MIN_GAPLESS else 0
            record.number += step
        else:
            self.skipped_ids += (step - 1) % PACKET_IDS if self._is_long_gap(message) else 0
            record.reuses_ids |= bool(record.series) and not message.is_redelivered
            record.series = _token()
            record.number = 0
            record.gapless = 0
            record.has_freed_ids = False
        record.packet_id = message.packet_id
        return f"{record.series}/{record.number}"

    def _is_long_gap(self, message: Received) -> bool:
        """Whether an MQTT packet id that is lower than expected means that the broker has dropped very many messages,
        and not that it reuses ids.

        A gap of over half of all ids looks like a step back. A broker that reuses ids goes back to low ones.
        """
        record = self._record
        counts_up = bool(record.series) and record.gapless >= MIN_GAPLESS
        return counts_up and not message.is_redelivered and message.packet_id > MAX_REPEATS

    def _is_repeat(self, number: int, packet_id: int) -> bool:
        """Whether an MQTT packet with the flag DUP is certainly one that this source has received before.

        `number` is the place that it would have in the present run of rising packet ids. Repeats come first, and in
        their old order. A broker that takes the lowest free id, or that begins again with each connection, would give a
        new message the first id of the run, or 1.
        """
        record = self._record
        if self._last_repeat is not None:
            return number > self._last_repeat
        if not record.has_freed_ids:
            return number >= 0
        first_proven = MAX_PREFETCH if record.reuses_ids else 1
        return packet_id != 1 and number >= max(first_proven, record.number - MAX_REPEATS)
