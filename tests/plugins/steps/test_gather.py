"""The step `gather` without a bus."""

from typing import Any

import pytest
from esb_plugins.steps.gather import Gather, GatherOptions, Until

from esb import Duration, Folded, MessageError, Template
from esb.message.message import Headers, Message


class Field:
    """A template or an expression of one field."""

    def __init__(self, name: str) -> None:
        self.text = name

    def fill(self, message: Message, /, quote: str | None = None) -> Any:
        return message.body.get(self.text)

    evaluate = fill


def gather(
    until: Until = Until(idle=Duration(30), max_age=Duration(100)), key: str = "{body.k}", **more: Any
) -> Gather:
    options = GatherOptions(key=Template(key), until=until, **more)
    return Gather(options, Field("k"), Field("of") if until.count else None, Field("last") if until.when else None)


def message(**body: Any) -> Message:
    return Message(uid="u", route="r", accepted_at=0.0, body=body, raw=b"", headers=Headers())


COUNTED = Until(count=Template("{body.of}"))


def test_a_group_is_due_after_a_pause_or_at_its_age_whichever_is_first() -> None:
    step = gather()
    first = step.fold(None, message(k="a"), 1000.0)
    assert (first.fate, first.due, first.item) == ("taken", 1030.0, {"k": "a"})
    later = step.fold(first.state, message(k="a"), 1080.0)
    assert later.due == 1100.0
    assert step.on_timeout(later.state, 1100.0) == Folded(ends="max_age")
    assert step.on_timeout(first.state, 1030.0) == Folded(ends="idle")


def test_the_count_that_a_message_says_ends_its_group() -> None:
    step = gather(COUNTED)
    first = step.fold(None, message(k="a", of=2), 0.0)
    assert (first.ends, first.due) == ("", None)
    assert step.fold(first.state, message(k="a", of="2"), 0.0).ends == "count"


@pytest.mark.parametrize(("late", "fate"), [("park", "parked"), ("drop", "dropped")])
def test_an_ended_group_is_remembered_for_as_long_as_late_messages_are_held_back(late: str, fate: str) -> None:
    step = gather(COUNTED, late=late, late_for=Duration(60))
    ended = step.fold(None, message(k="a", of=1), 1000.0)
    assert (ended.ends, ended.due) == ("count", 1060.0)
    after = step.fold(ended.state, message(k="a", of=1), 1050.0)
    assert (after.fate, after.due, after.state) == (fate, 1060.0, ended.state)
    assert step.on_timeout(after.state, 1060.0) == Folded()


def test_bodies_become_a_list_or_one_object_or_the_last_of_them() -> None:
    items = [{"a": 1, "b": 1}, {"b": 2}]
    assert gather().body(items) == items
    assert gather(into="merge").body(items) == {"a": 1, "b": 2}
    assert gather(into="last").body(items) == {"b": 2}
    assert gather(into="last").body([]) is None


def test_a_message_that_cannot_be_gathered_is_refused_with_the_reason() -> None:
    with pytest.raises(MessageError, match="the body has not been read. Add a read before it"):
        gather().fold(None, message().with_(body=b"x"), 0.0)
    with pytest.raises(MessageError, match="only bodies with fields"):
        gather(into="merge").fold(None, message().with_(body=[1]), 0.0)
    with pytest.raises(MessageError, match="count is 'many', not a number"):
        gather(COUNTED).fold(None, message(k="a", of="many"), 0.0)
