"""Which messages of an MQTT session count as repeats."""

import random
from collections.abc import Callable, Iterable
from itertools import count

import pytest
from esb_plugins.adapters.mqtt.kept_session import Identifier, Losses, Record
from esb_plugins.adapters.mqtt.packets import Received
from esb_plugins.adapters.mqtt.topics import matches


def connection(record: Record, again: Iterable[int], new: Iterable[int] = ()) -> list[str | None]:
    """The ids of equal readings with these packet ids."""
    identifier = Identifier(record, resends_retained=False)
    packets = [*((n, True) for n in again), *((n, False) for n in new)]
    return [identifier.identify(Received(topic="a", body=b"1", packet_id=n, is_redelivered=dup)) for n, dup in packets]


def test_repeats_keep_their_ids_where_the_packet_ids_begin_again() -> None:
    record = Record(client="c")
    first = connection(record, [], [*range(65_500, 65_536), 1, 2])
    record.has_freed_ids = True
    assert len(set(first)) == len(first)
    assert connection(record, [65_535, 1, 2]) == first[-3:]


def test_repeats_keep_their_ids_when_the_broker_has_sent_more_than_its_window() -> None:
    record = Record(client="c")
    first = connection(record, [], range(1, 1500))
    record.has_freed_ids = True
    assert connection(record, range(2, 1500)) == first[1:]


def test_the_first_message_is_a_repeat_only_until_it_may_have_been_acknowledged() -> None:
    record = Record(client="c")
    first = connection(record, [], [1, 2])
    assert connection(record, [1, 2]) == first
    record.has_freed_ids = True
    assert not set(connection(record, [1, 2])) & set(first)


def test_a_message_without_the_flag_dup_is_never_a_repeat() -> None:
    record = Record(client="c")
    assert len({*connection(record, [], [1, 2, 3]), *connection(record, [], [2, 3])}) == 5


@pytest.mark.parametrize(
    ("later", "skipped"), [([301, 302, 313], 200 + 10 - 1), ([50_000], 49_898), ([1, 2, 9], 0), ([40, 42], 0)]
)
def test_each_gap_counts_once_the_broker_is_known_to_count_its_ids_up(later: list[int], skipped: int) -> None:
    identifier = Identifier(Record(client="c"), resends_retained=False)
    for packet_id in [*range(1, 102), *later]:
        identifier.identify(Received(topic="a", body=b"1", packet_id=packet_id))
    assert identifier.skipped_ids == skipped


def test_gaps_are_added_up_and_shown_until_a_day_after_the_last_one() -> None:
    losses = Losses().with_gap(1000, now=100_000).with_gap(30, now=150_000)
    assert "1030 packet ids" in losses.problems(now=236_000)[0]
    assert losses.problems(now=237_000) == []
    assert losses.with_gap(5, now=237_000).skipped_ids == 5


def counting(last: int, taken: set[int], is_first: bool) -> int:
    return last % 65_535 + 1


def lowest_free(last: int, taken: set[int], is_first: bool) -> int:
    return next(n for n in count(1) if n not in taken)


def from_1_in_each_connection(last: int, taken: set[int], is_first: bool) -> int:
    return next(n for n in count(1 if is_first else last + 1) if n not in taken)


@pytest.mark.slow
@pytest.mark.parametrize("next_id", [counting, lowest_free, from_1_in_each_connection])
def test_two_equal_readings_never_share_an_id(next_id: Callable[[int, set[int], bool], int]) -> None:
    """Connections break at random, with messages and acknowledgements on their way."""
    for seed in range(100):
        chance, record, readings = random.Random(seed), Record(client="c"), count()
        unacknowledged: list[tuple[int, int]] = []
        owners: dict[str | None, int] = {}
        last = 0
        for _ in range(8):
            identifier, is_first = Identifier(record, resends_retained=False), True
            on_the_way, stored = [(*entry, True) for entry in unacknowledged], 0
            for _ in range(chance.randrange(25)):
                move = chance.randrange(3)
                if move == 0:
                    last, is_first = next_id(last, {n for n, _ in unacknowledged}, is_first), False
                    unacknowledged.append((last, next(readings)))
                    on_the_way.append((*unacknowledged[-1], False))
                elif move == 1 and on_the_way:
                    n, reading, dup = on_the_way.pop(0)
                    given = identifier.identify(Received(topic="a", body=b"1", packet_id=n, is_redelivered=dup))
                    assert owners.setdefault(given, reading) == reading, seed
                    stored += 1
                elif move == 2 and stored:
                    record.has_freed_ids, stored = True, stored - 1
                    unacknowledged.pop(0)


def test_the_id_of_a_publisher_counts_with_topic_and_body() -> None:
    def identify(topic: str, body: bytes) -> str | None:
        message = Received(topic=topic, body=body, packet_id=1, properties=[("message-id", "7")])
        return Identifier(Record(client="c"), resends_retained=False).identify(message)

    assert identify("a", b"1") == identify("a", b"1")
    assert len({identify("a", b"1"), identify("b", b"1"), identify("a", b"2")}) == 3


def test_the_id_of_a_publisher_counts_with_the_other_properties_but_the_trace_context() -> None:
    def identify(**properties: str) -> str | None:
        message = Received(topic="a", body=b"", packet_id=1, properties=[("message-id", "7"), *properties.items()])
        return Identifier(Record(client="c"), resends_retained=False).identify(message)

    assert identify(state="on") == identify(state="on", traceparent="t") != identify(state="off")


@pytest.mark.parametrize(
    ("topic_filter", "yes", "no"),
    [("a/#", "a", "ab"), ("a/+", "a/", "a/b/c"), ("#", "a/b", "$SYS/a"), ("$share/g/a.b", "a.b", "axb")],
)
def test_filters_match_as_at_the_broker(topic_filter: str, yes: str, no: str) -> None:
    assert matches(topic_filter, yes)
    assert not matches(topic_filter, no)
