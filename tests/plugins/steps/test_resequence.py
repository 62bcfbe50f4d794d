"""The step `resequence` by itself: whatever order numbers come in, they go on in theirs."""

from typing import Any

import pytest
from esb_plugins.steps.resequence import MAX_RELEASED, Resequence, ResequenceOptions
from hypothesis import given
from hypothesis import strategies as st

from esb import Duration, Template
from esb.message.message import Headers, Message


class Number:
    text = "{body}"

    def fill(self, message: Message, /, quote: str | None = None) -> Any:
        return message.body


class Stream:
    """Treats the results of the step as the bus does: waiting messages are kept until they are freed."""

    def __init__(self, **options: Any) -> None:
        self.step = Resequence(ResequenceOptions(number=Template("{body}"), **options), Number(), Number())
        self.state: Any = None
        self.due: float | None = None
        self.now = 0.0
        self.waiting: list[int] = []
        self.out: list[int] = []
        self.ended: list[tuple[int, str]] = []

    def send(self, number: int) -> None:
        message = Message(uid="u", route="r", accepted_at=0.0, body=number, raw=b"", headers=Headers())
        folded = self.step.fold(self.state, message, self.now)
        self.state, self.due = folded.state, folded.due
        match folded.fate:
            case "passes":
                self.out.append(number)
            case "waits":
                self.waiting.append(number)
            case fate:
                self.ended.append((number, fate))
        self.wait(0)

    def wait(self, seconds: float) -> None:
        self.now += seconds
        while self.due is not None and self.due <= self.now and self.state is not None:
            folded = self.step.on_timeout(self.state, self.now)
            self.state, self.due = folded.state, folded.due
            freed = sorted(number for number in self.waiting if folded.frees is not None and number <= folded.frees)
            assert len(freed) <= MAX_RELEASED
            self.waiting = [number for number in self.waiting if number not in freed]
            self.out += freed


@pytest.mark.slow
@given(st.permutations(range(1, 13)), st.lists(st.integers(1, 12), max_size=5))
def test_numbers_in_any_order_come_out_sorted_and_each_once(order: list[int], again: list[int]) -> None:
    stream = Stream()
    for number in (*order, *again):
        stream.send(number)
    assert stream.out == list(range(1, 13))
    assert stream.ended == [(number, "dropped") for number in again]
    assert stream.state["wait"] == []


@pytest.mark.slow
@given(st.permutations(range(1, 13)), st.integers(1, 11))
def test_a_number_that_never_comes_holds_up_the_others_for_its_gap_alone(order: list[int], lost: int) -> None:
    stream = Stream(gap=Duration(60))
    for number in order:
        if number != lost:
            stream.send(number)
    stream.wait(59)
    assert stream.out == list(range(1, lost))
    stream.wait(1)
    assert stream.out == [number for number in range(1, 13) if number != lost]
    stream.send(lost)
    stream.send(lost)
    assert stream.ended == [(lost, "parked"), (lost, "dropped")], "late once, then a duplicate"


def test_many_waiting_messages_go_on_in_chunks() -> None:
    stream = Stream()
    for number in range(3 * MAX_RELEASED, 0, -1):
        stream.send(number)
    assert stream.out == list(range(1, 3 * MAX_RELEASED + 1))


def test_a_stream_without_messages_is_forgotten() -> None:
    stream = Stream(forget=Duration(100))
    stream.send(1)
    stream.wait(100)
    assert stream.state is None
