"""The loop of a broker's source acknowledges what is stored, in order, and nothing else (R24)."""

import asyncio
from contextlib import asynccontextmanager, suppress

import pytest
from support.plugin_context import FakeAccept, FakeServices, make_context, running
from support.skipping_clock import SkippingClock
from support.waiting import hang, until

from esb import AcceptedFormat, BrokerSession, Busy, Consumer, Incoming, Invalid, Lag, Position, StoreError, Unavailable
from esb.clock import VirtualClock
from esb.network import consumer, consumer_health, repeated_returns


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(consumer, "RETRY_DELAY_S", 0.005)
    monkeypatch.setattr(consumer, "FIRST_RECONNECT_DELAY_S", 0.005)


def busy():
    return Busy("full", retry_after=0.005)


class Broker(BrokerSession):
    """Items are numbers. An exception in `items` is raised by `fetch`."""

    def __init__(self, *items, left=(), in_order=False, **context):
        self.items, self.left, self.in_order = list(items), list(left), in_order
        self.acknowledged, self.events = [], []
        self.services = FakeServices()
        self.source = Consumer(make_context(self.services, **context), self.connect, "queue q", batch=4)

    @property
    def health(self):
        return " ".join(self.services.healths[-1][1:]).strip() if self.services.healths else ""

    @asynccontextmanager
    async def connect(self):
        self.events.append("open")
        try:
            yield self
        finally:
            self.events.append("close")

    async def fetch(self, limit):
        await until(lambda: self.items)
        if isinstance(self.items[0], Exception):
            raise self.items.pop(0)
        taken, self.items = self.items[:limit], self.items[limit:]
        return taken

    async def fetch_unacknowledged(self, limit):
        return [item for item in self.left if item not in self.acknowledged][:limit]

    def to_incoming(self, item):
        return Incoming(body=b"%d" % item)

    async def acknowledge(self, items):
        self.acknowledged += items
        self.events.append("acknowledge")

    async def pause(self):
        self.events.append("pause")

    async def resume(self):
        self.events.append("resume")


class Pipelined(FakeAccept):
    async def many_after(self, messages, earlier):
        await earlier()
        return await self.many(messages)


class Full(FakeAccept):
    is_full = True

    async def __call__(self, message):
        if self.is_full:
            raise busy()
        return await super().__call__(message)


def stored(accept):
    return [int(item.body) for item in accept.taken]


@pytest.mark.parametrize("kind", [FakeAccept, Pipelined])
@pytest.mark.parametrize("refusal", [busy(), StoreError("disk")])
async def test_later_batches_wait_behind_a_refused_one(kind, refusal):
    broker, accept = Broker(*range(20)), kind([refusal] * 8)
    async with running(broker.source, accept):
        await until(lambda: len(broker.acknowledged) == 20)
    assert stored(accept) == broker.acknowledged == list(range(20))
    assert [event for event in broker.events if event != "acknowledge"] == ["open", "pause", "resume", "close"]


@pytest.mark.parametrize(("in_order", "expected"), [(False, [1, 3, 2]), (True, [1, 2, 3])])
async def test_an_item_behind_a_waiting_one_is_stored_once_and_acknowledged_as_the_broker_needs(in_order, expected):
    broker, accept = Broker(1, 2, 3, in_order=in_order), FakeAccept([None, busy(), None, busy()])
    async with running(broker.source, accept):
        await until(lambda: len(broker.acknowledged) == 3)
    assert (broker.acknowledged, sorted(stored(accept))) == (expected, [1, 2, 3])


async def test_equal_items_are_not_taken_for_each_other():
    broker, accept = Broker(7, 7, 7, in_order=True), FakeAccept([busy(), None, busy()])
    async with running(broker.source, accept):
        await until(lambda: len(broker.acknowledged) == 3)
    assert stored(accept) == [7, 7, 7]


async def test_little_is_fetched_while_the_bus_is_full():
    broker, accept = Broker(*range(100)), Full()
    async with running(broker.source, accept):
        await until(lambda: "pause" in broker.events)
        accept.arrived.clear()
        assert len(broker.items) >= 88
        accept.is_full = False
        await until(lambda: len(broker.acknowledged) == 100)
    assert stored(accept) == list(range(100))


@pytest.mark.parametrize("kind", [FakeAccept, Pipelined])
async def test_nothing_is_fetched_while_large_items_are_not_stored(kind):
    class Large(Broker):
        def size_of(self, item):
            return consumer.MAX_HELD_BYTES // 4

        async def fetch(self, limit):
            held.append(20 - len(self.items) - len(self.acknowledged))
            return await super().fetch(1)

    held = []
    broker, accept = Large(*range(20)), kind([None, busy(), busy()])
    async with running(broker.source, accept):
        await until(lambda: len(broker.acknowledged) == 20)
    assert max(held) == 3


async def test_items_that_an_earlier_session_left_come_first_and_once():
    broker, accept = Broker(10, left=range(6)), FakeAccept([busy()] * 4)
    async with running(broker.source, accept):
        await until(lambda: 10 in broker.acknowledged)
    assert stored(accept) == [0, 1, 2, 3, 4, 5, 10]


@pytest.mark.parametrize("error", [Unavailable("gone"), ConnectionResetError("gone")])
async def test_a_lost_connection_is_reported_and_opened_again(error):
    broker = Broker(error, 1)
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged)
    assert [health[1:] for health in broker.services.healths] == [("up", ""), ("down", "queue q: gone"), ("up", "")]


async def test_a_stop_acknowledges_the_commit_that_has_begun_before_it_closes():
    broker, accept = Broker(1, 2), FakeAccept()
    accept.hold = asyncio.Event()
    async with running(broker.source, accept) as task:
        await accept.arrived.wait()
        task.cancel()
        await asyncio.sleep(0)
        accept.hold.set()
        await asyncio.wait([task])
    assert (broker.acknowledged, broker.events) == ([1, 2], ["open", "acknowledge", "close"])


async def test_a_flush_finishes_the_commit_and_drops_the_unread_items_of_a_revoked_partition():
    broker, accept = Broker(*range(8)), FakeAccept()
    accept.hold = asyncio.Event()
    async with running(broker.source, accept):
        await until(lambda: accept.arrived.is_set() and not broker.items)
        asyncio.get_running_loop().call_soon(accept.hold.set)
        await broker.source.flush(lambda item: item % 2 == 1)
        assert broker.acknowledged == [0, 1, 2, 3]
        await until(lambda: 6 in broker.acknowledged)
    assert stored(accept) == [0, 1, 2, 3, 4, 6]


async def test_a_flush_does_not_wait_for_room():
    broker, accept = Broker(0, 1, 2, 3), Full()
    async with running(broker.source, accept):
        await until(lambda: "pause" in broker.events)
        await broker.source.flush(lambda item: item % 2 == 1)
        accept.is_full = False
        await until(lambda: "resume" in broker.events)
    assert stored(accept) == broker.acknowledged == [0, 2]


async def test_a_session_that_cannot_refuse_has_bad_messages_quarantined():
    broker, accept = Broker(1), FakeAccept()
    async with running(broker.source, accept):
        await until(lambda: broker.acknowledged)
    assert not accept.taken[0].incoming.can_reject


async def test_an_item_that_cannot_even_be_quarantined_ends_the_source_unacknowledged():
    broker = Broker(1, 2, 3, in_order=True)
    with pytest.raises(Invalid):
        await broker.source.run(FakeAccept([None, Invalid("bad"), None]))
    assert broker.acknowledged == [1]


class Counting(Broker):
    """A broker that counts returns. An item has returned as often as it has hundreds."""

    counts_returns = True

    async def start(self):
        self.events.append("start")

    def returns_of(self, item):
        return item // 100

    def take_unfetched(self):
        return self.items

    def report_wait(self, reason):
        self.events.append(reason)


class FullBacklog(FakeAccept):
    async def __call__(self, message):
        if not message.urgent:
            raise busy()
        return await super().__call__(message)


async def test_a_broker_that_counts_returns_sends_nothing_until_there_is_room():
    lacks = ["", "full", "full"]
    broker = Counting(1, lack_of_room=lacks.pop)
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged)
    assert broker.events[:4] == ["open", "the source takes no messages until there is room: full", "", "start"]


async def test_a_broker_that_does_not_count_is_read_without_room_because_it_may_keep_nothing():
    broker = Broker(1, lack_of_room=lambda: "full")
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged)


@pytest.mark.parametrize(("limits", "urgent"), [((), [101, 202]), (("10;w=1",), [202])])
async def test_an_item_that_has_returned_does_not_wait_for_room(limits, urgent, caplog):
    broker, accept = Counting(101, 202, 3, accepted_format=lambda: AcceptedFormat(limit_policies=limits)), FullBacklog()
    async with running(broker.source, accept):
        await until(lambda: "pause" in broker.events)
        assert stored(accept) == broker.acknowledged == urgent
    assert sorted(broker.acknowledged) == [101, 202], "the stop would return 101 a second time"
    assert caplog.text.count("D554") == caplog.text.count("D554 messages have returned to queue q 2 times") == 1


@pytest.mark.parametrize(("in_order", "expected"), [(False, [110, 111]), (True, [])])
async def test_a_stop_stores_the_items_that_have_returned_before_unless_they_would_overtake(in_order, expected):
    broker, accept = Counting(*range(10), 110, 111, in_order=in_order), FullBacklog()
    async with running(broker.source, accept):
        await until(lambda: "pause" in broker.events)
        assert not accept.taken
    assert stored(accept) == broker.acknowledged == expected


async def test_a_return_that_cannot_be_avoided_is_logged(caplog):
    broker = Counting(101, 102, 3)
    async with running(broker.source, Full()):
        await until(lambda: "pause" in broker.events)
    assert "D554 2 messages return to queue q once more" in caplog.text


class Breaking(Counting):
    """Its connections end within an item, at each exception in `items`."""

    has_unread_bytes = True

    def take_unfetched(self):
        return ()


class Failing(Breaking):
    """It ends its connections itself, at an item that it cannot read."""

    has_failed_to_read = True


@pytest.mark.parametrize(("item", "state"), [(1001, "up"), (2, "degraded")])
async def test_many_returns_are_a_problem_until_the_returned_items_are_stored(item, state, monkeypatch):
    monkeypatch.setattr(consumer, "MAX_RECONNECT_DELAY_S", 0.005)
    broker = Breaking(*[Unavailable("lost")] * 10)
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.events.count("start") == 11)
        assert broker.health.startswith("degraded queue q: D554 messages have returned to the broker 10 times")
        assert "(lost)" in broker.health
        broker.source.report_wait("")
        assert "D554" in broker.health
        broker.items.append(item)
        await until(lambda: broker.acknowledged)
        assert broker.health.split()[0] == state


async def test_an_unreadable_item_is_reported_although_each_connection_stores_others():
    broker = Failing()
    async with running(broker.source, FakeAccept()):
        for number in (1, 2, 3):
            broker.items += [Unavailable("unreadable")]
            await until(lambda number=number: broker.events.count("start") == number + 1)
            broker.items += [900 + number]
            await until(lambda number=number: len(broker.acknowledged) == number)
        assert broker.health.startswith("degraded queue q: D554 messages have returned to the broker 3 times")


@pytest.mark.parametrize(("kind", "ends"), [(Breaking, 1), (Breaking, 4), (Counting, 4)])
async def test_a_few_lost_connections_leave_no_problem_behind(kind, ends, caplog):
    broker = kind(*[Unavailable("lost")] * ends, 1)
    broker.take_unfetched = tuple
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged)
        assert broker.health == "up"
    assert "D554" not in str(broker.services.healths)
    assert ("D554" in caplog.text) == (kind is Breaking and ends > 1)


class Reconnecting(SkippingClock):
    """Skips the pauses between connections, but not the life of a notice."""

    async def sleep(self, seconds):
        if seconds > repeated_returns.MAX_PAUSE_S:
            await hang()
        await super().sleep(seconds)


async def test_a_flapping_network_does_not_lengthen_the_pause_before_a_connection():
    clock = Reconnecting()
    broker = Breaking(*[Unavailable("lost")] * 15, 1, clock=clock)
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged)
    assert max(clock.sleeps) <= consumer.MAX_RECONNECT_DELAY_S


async def test_one_outage_is_no_problem_although_other_consumers_have_often_returned_the_item():
    class Interrupted(Counting):
        def take_unfetched(self):
            return [1500] if self.events.count("open") == 1 else []

        @property
        def lost(self):
            return Unavailable("lost") if self.events.count("open") == 1 and len(self.items) == 1 else None

    clock = Reconnecting()
    broker = Interrupted(Unavailable("lost"), 1, clock=clock)
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged)
        assert broker.health == "up"
    assert max(clock.sleeps) <= consumer.FIRST_RECONNECT_DELAY_S


async def test_an_unreadable_item_does_not_slow_down_the_items_that_pass_it():
    clock = Reconnecting()
    broker = Failing(clock=clock)
    async with running(broker.source, FakeAccept()):
        for number in range(1, 6):
            broker.items += [Unavailable("unreadable"), number]
            await until(lambda number=number: len(broker.acknowledged) == number)
    assert max(clock.sleeps) <= consumer.FIRST_RECONNECT_DELAY_S


async def test_the_default_limit_of_rabbitmq_lasts_for_a_day_and_the_notice_ends_at_last(monkeypatch):
    monkeypatch.setattr(consumer, "FIRST_RECONNECT_DELAY_S", 0.5)

    class Hurrying(SkippingClock):
        async def sleep(self, seconds):
            if seconds > repeated_returns.MAX_PAUSE_S and broker.items:
                await hang()  # the notice must not expire while the connections still fail
            await super().sleep(seconds)
            self.advance(seconds)

    clock = Hurrying()
    broker = Failing(*[Unavailable("unreadable")] * 20, clock=clock)
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.events.count("open") == 21 and broker.health == "up")
    assert sum(pause for pause in clock.sleeps if pause <= repeated_returns.MAX_PAUSE_S) > 86_400


async def test_a_fault_of_the_bus_does_not_end_the_session_of_a_broker_that_counts():
    broker = Counting(1)
    async with running(broker.source, FakeAccept([RuntimeError("fault")] * 3)):
        await until(lambda: broker.acknowledged)
    assert broker.events.count("open") == 1
    assert any("a message cannot be stored" in event for event in broker.events)


async def test_a_stop_does_not_wait_for_a_library_that_swallows_the_cancellation():
    """`asyncio.wait_for` of Python 3.11 does that when its call ends at the same moment."""
    fetches = []

    class Swallowing(Broker):
        async def fetch(self, limit):
            fetches.append(limit)
            with suppress(asyncio.CancelledError if len(fetches) == 1 else ()):
                await hang()
            return []

    async with running(Swallowing().source, FakeAccept()):
        await until(lambda: fetches)
    assert len(fetches) == 1


class Odd(Broker):
    """A negative item has no size and no message."""

    def size_of(self, item):
        return len(bytes(item))

    def to_incoming(self, item):
        self.size_of(item)
        return Incoming(body=b"%d" % item, **self.identify(item))

    def identify(self, item):
        return {"source_id": str(item)}

    async def refuse(self, item, error):
        self.events.append(f"refuse {item}")


@pytest.mark.parametrize("kind", [FakeAccept, Pipelined])
@pytest.mark.parametrize("can_refuse", [False, True])
@pytest.mark.parametrize("in_order", [False, True])
async def test_an_odd_item_stops_no_other_and_is_never_acknowledged(kind, can_refuse, in_order):
    broker, accept = Odd(1, -2, 3, -4, -5, 6, in_order=in_order), kind([busy()])
    broker.can_refuse = can_refuse
    async with running(broker.source, accept):
        await until(lambda: 6 in stored(accept))
    assert (stored(accept), broker.acknowledged) == ([1, 3, 6], [1] if in_order else [1, 3, 6])
    assert "refuse -2" not in broker.events  # the broker might delete it
    assert broker.health.startswith('degraded queue q: the item behind id = "1" cannot be read (ValueError')


@pytest.mark.parametrize("fields", [{"position": Position("a", 1)}, {"checkpoint": b"1", "source_id": "1"}, {}])
async def test_no_cursor_passes_an_odd_item_and_nothing_is_stored_that_would_come_twice(fields):
    broker, accept = Odd(1, -2, 3, in_order=True), FakeAccept()
    broker.identify = lambda item: fields
    async with running(broker.source, accept):
        await until(lambda: any("Later items wait" in health[2] for health in broker.services.healths))
    assert stored(accept) == broker.acknowledged == [1]


async def test_an_odd_item_of_an_earlier_session_does_not_keep_new_ones_away():
    broker = Odd(9, left=[-1, 2, 3, 4, 5])
    async with running(broker.source, FakeAccept()):
        await until(lambda: broker.acknowledged == [2, 3, 4, 5, 9])


class Watched(Odd):
    """Its lag has these answers, and then the last one again."""

    def __init__(self, lags, *items):
        self.clock, self.lags = VirtualClock(), list(lags)
        super().__init__(*items, clock=self.clock, lag=self.lag)

    async def lag(self):
        answer = self.lags.pop(0) if len(self.lags) > 1 else self.lags[0]
        if isinstance(answer, Exception):
            raise answer
        return await hang() if answer is None else Lag(messages=answer) if isinstance(answer, int) else answer

    async def pass_rounds(self, count):
        for _ in range(count):
            await until(self.clock.due_times)
            self.clock.advance(consumer_health.QUIET_S)
        await until(self.clock.due_times)


@pytest.mark.parametrize("lags", [[5], [5, 6, 7], [Unavailable("no such consumer")], [0, 0, None]])
async def test_a_stalled_session_is_replaced_and_degraded_until_an_item_comes(lags, monkeypatch):
    monkeypatch.setattr(consumer_health, "LAG_TIMEOUT_S", 0.001)
    broker = Watched(lags)
    async with running(broker.source, FakeAccept()):
        await broker.pass_rounds(4)
        assert broker.events == ["open", "close", "open"]
        assert broker.health.startswith("degraded queue q: stalled")
        assert "expects_items = False" in broker.health
        broker.items.append(1)
        await until(lambda: broker.acknowledged)
    assert broker.health == "up"


async def test_an_acknowledgement_that_hangs_is_a_stall(monkeypatch):
    monkeypatch.setattr(consumer, "FINAL_COMMIT_TIMEOUT_S", 0.001)
    broker = Watched([1], 1)
    broker.acknowledge = lambda items: broker.events.append("hang") or hang()
    async with running(broker.source, FakeAccept()):
        await until(lambda: "hang" in broker.events)
        await broker.pass_rounds(4)
        assert "stalled" in broker.health and "close" in broker.events


@pytest.mark.parametrize(
    ("lags", "items", "kind", "expects_items"),
    [
        pytest.param([0], [], FakeAccept, True, id="empty"),
        pytest.param([9, 9, 8, 9, 9, 7], [], FakeAccept, True, id="others read"),
        pytest.param([Lag(messages=5, offsets={"a": n}) for n in range(6)], [], FakeAccept, True, id="offsets move"),
        pytest.param([5], [], FakeAccept, False, id="standby"),
        pytest.param([5], [1], Full, True, id="full"),
        pytest.param([1], [-1], FakeAccept, True, id="odd item"),
    ],
)
async def test_a_session_with_a_reason_to_get_nothing_is_not_stalled(lags, items, kind, expects_items):
    broker = Watched(lags, *items)
    broker.expects_items = expects_items
    async with running(broker.source, kind()):
        await until(lambda: not broker.items)
        await broker.pass_rounds(6)
        assert "stalled" not in broker.health and "close" not in broker.events
