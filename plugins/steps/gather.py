"""The step `gather`: aggregates messages that belong together, or the parts of a split message, into one message."""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Literal

from msgspec import Struct

from esb import (
    Component,
    Context,
    Duration,
    Expression,
    Fold,
    Folded,
    Message,
    MessageError,
    OptionError,
    Program,
    Size,
    StepEffect,
    Template,
    Text,
    hook,
)

SPLIT_PARTS = "split"
"""The key that groups the parts of one split message."""
_TOO_LARGE_FOR_WHEN = "when is still false, and it can see at most 1,000 messages within max_size"
_MESSAGE_VALUE = re.compile(r"\{.*(?<![\w.])(?:body|header|local|source|parent|part|raw|xpath)\b", re.DOTALL)


class Until(Struct, frozen=True, forbid_unknown_fields=True):
    """The conditions that complete a group of `gather`, of which one is enough: the number of messages, no further
    message for a time, the group's age, or a message for which `when` is true. In `when`, `group` has the bodies of all
    its messages so far.
    """

    count: Template | None = None
    idle: Duration | None = None
    max_age: Duration | None = None
    when: Expression | None = None


class GatherOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `gather`.

    Messages with the same `key` are one group; `"split"` groups the parts of one message. `into` is the new body: a
    `list` of the bodies, one object with all their fields (`merge`, the last one wins), or the `last` body. A message
    for a completed group starts a `new` group, or is parked or dropped for at least `late_for`. A group over `max_size`
    is quarantined. `whole = false` lets an incomplete group go on.
    """

    key: Template
    until: Until = Until()
    late: Literal["new", "park", "drop"] = "new"
    late_for: Duration = Duration(7 * 86400)
    into: Literal["list", "merge", "last"] = "list"
    max_size: Size = Size(64_000_000)
    whole: bool | None = None


class Gather(Fold):
    """Aggregates one group. Its state is the number of messages `n`, the start time `began` and the last `count`; after
    its end the time `ended` and the reason `why`, if late messages are parked or dropped."""

    version = 1

    def __init__(self, options: GatherOptions, key: Text, count: Text | None, when: Program | None) -> None:
        self.of_parts = options.key == SPLIT_PARTS
        self.max_size = options.max_size
        self.whole = _needs_all(options) if options.whole is None else options.whole
        self.needs_only_last = options.into == "last"
        self._options = options
        self._key = key
        self._count = count
        self._when = when
        self._reads_group = when is not None and when.reads("group")
        self.fold_with_items = self._fold if self._reads_group else None

    def key(self, message: Message) -> str:
        return "" if self.of_parts else self._key.key(message)

    def fold(self, state: Any, message: Message, now: float) -> Folded:
        return self._fold(state, message, now, ())

    def _fold(self, state: Any, message: Message, now: float, earlier: Sequence[Any] | None) -> Folded:
        """Adds a message to its group, and returns the group's new state and deadline, or its end.

        `earlier` has the bodies that came before, for `when`. It is None if they are too many.
        """
        if state is not None and "ended" in state:
            return self._handle_late(state)
        _check_body(message.body, self._options.into)
        count = 1 if state is None else state["n"] + 1
        began = now if state is None else min(state["began"], now)  # the system clock may have been set back
        expected = None if self._count is None else _parse_count(self._count.fill(message))
        if expected is not None and count >= expected:
            return self._end_group("count", now, item=message.body, place=count)
        if earlier is None:
            lacks = "" if self._options.whole is False else _TOO_LARGE_FOR_WHEN
            return self._end_group("limit", now, item=message.body, place=count, lacks=lacks)
        if self._is_when_true(message, earlier):
            is_short = expected is not None and _has_count_of_message(self._options.until)
            lacks = self._describe_lack(count, expected) if is_short else ""
            return self._end_group("when", now, item=message.body, place=count, lacks=lacks)
        until = self._options.until
        deadlines = [at + time for at, time in ((now, until.idle), (began, until.max_age)) if time is not None]
        place = count if message.part is None or not self.of_parts else message.part["index"]
        state = {"n": count, "began": began, "count": expected}
        return Folded(state=state, due=min(deadlines, default=None), item=message.body, place=place)

    def _is_when_true(self, message: Message, earlier: Sequence[Any]) -> bool:
        if self._when is None:
            return False
        if self._reads_group:
            return self._when.truth_in_group(message, [*earlier, message.body]) is True
        return self._when.truth(message) is True

    def _describe_lack(self, count: int, expected: int | None) -> str:
        """Says what an incomplete group lacks, or returns "" if it may go on."""
        if not self.whole:
            return ""
        if expected is None:
            return "the group has ended without its last message"
        return f"the group has ended with {count} of {expected} messages"

    def _end_group(self, reason: str, now: float, **fields: Any) -> Folded:
        """Ends the group. Its state is kept when late messages are parked or dropped."""
        if self._options.late == "new":
            return Folded(ends=reason, **fields)
        return Folded(ends=reason, state={"ended": now, "why": reason}, due=now + self._options.late_for, **fields)

    def _handle_late(self, state: Mapping[str, Any]) -> Folded:
        reason = f"late: its group has ended ({state['why']})"
        fate: Literal["parked", "dropped"] = "parked" if self._options.late == "park" else "dropped"
        return Folded(state=state, due=state["ended"] + self._options.late_for, fate=fate, reason=reason)

    def on_timeout(self, state: Any, now: float) -> Folded:
        """Ends a group whose deadline has come, or forgets a group that had ended before."""
        if self.of_parts:
            return Folded(ends="last part")
        if "ended" in state:
            return Folded()
        age = self._options.until.max_age
        reason = "max_age" if age is not None and now >= state["began"] + age else "idle"
        return self._end_group(reason, now, lacks=self._describe_lack(state["n"], state.get("count")))

    def explain(self, message: Message) -> str:
        if self.of_parts:
            if self.whole:
                return "waits for the other rows: nothing is sent while one of them is held"
            return "waits for the other rows: one message is made of them with the last one"
        until = self._options.until
        count = None if self._count is None else f"{_parse_count(self._count.fill(message))} are there"
        conditions = [
            count,
            None if until.when is None else f"one comes for which {until.when}",
            None if until.idle is None else f"none has come for {until.idle}",
            None if until.max_age is None else f"the first is {until.max_age} old",
        ]
        ends = ", or ".join(end for end in conditions if end is not None)
        fate = ". It is held if it ends incomplete" if self.whole else ""
        return f'taken into the group "{self.key(message)}", which ends when {ends}{fate}'

    def body(self, items: Sequence[Any]) -> Any:
        match self._options.into:
            case "list":
                return list(items)
            case "last":
                return items[-1] if items else None
            case _:
                return {name: value for item in items for name, value in item.items()}


def _needs_all(options: GatherOptions) -> bool:
    """Whether the options say which messages a group must have. A constant `count` is only a limit."""
    until = options.until
    if options.key == SPLIT_PARTS:
        return True
    return until.when is not None if until.count is None else _has_count_of_message(until)


def _has_count_of_message(until: Until) -> bool:
    return _MESSAGE_VALUE.search(until.count or "") is not None


def _check_body(body: Any, into: str) -> None:
    if type(body) is bytes:
        advice = "Add a read before it, or for a file such as a PDF a map with base64.encode(raw)"
        raise MessageError(f"gather: the body has not been read. {advice}", code="M280", place="body")
    if into == "merge" and not isinstance(body, Mapping):
        raise MessageError("gather: only bodies with fields can be merged", code="M343", place="body")


def _parse_count(value: Any) -> int:
    try:
        return int(value)
    except TypeError, ValueError:
        raise MessageError(f"gather: count is {value!r:.40}, not a number", code="M344", place="count") from None


def _check(options: GatherOptions) -> None:
    until = options.until
    conditions = [until.count, until.idle, until.max_age, until.when]
    if options.key == SPLIT_PARTS and (conditions != [None] * 4 or options.late != "new"):
        text = "a group of split parts ends with the last part, so it has no until and late"
        raise OptionError("until", text, 'remove until and late, or gather by a key: "{body.order}"', code="E343")
    if options.key != SPLIT_PARTS and options.whole and until.count is None and until.when is None:
        text = "without count or when, nothing says that a group is whole"
        raise OptionError("whole", text, "add one of them to until, or remove whole", code="E343")
    if options.key != SPLIT_PARTS and conditions == [None] * 4:
        hint = 'write until = { count = "3" }, { idle = "30s" }, { max_age = "1h" } or { when = "CEL" }'
        raise OptionError("until", "gather needs until", hint, code="E343")


def _warnings(options: GatherOptions) -> Iterable[OptionError]:
    """Warns of a group that only a message can complete: if that message is lost, the group stays open."""
    until = options.until
    if options.key != SPLIT_PARTS and until.idle is None and until.max_age is None and (until.count or until.when):
        text = "if a message is missing, its group never completes"
        yield OptionError("until", text, 'add max_age = "1d" to until', code="W340")
    if options.late == "new" and options.late_for != GatherOptions(options.key).late_for:
        text = "late_for has no effect: a late message starts a new group"
        yield OptionError("late_for", text, 'remove it, or write late = "park" or "drop"', code="W309")


def _open(options: GatherOptions, context: Context) -> AbstractAsyncContextManager[Gather]:
    _check(options)
    until = options.until
    count = None if until.count is None else context.template(until.count)
    when = None if until.when is None else context.expression(until.when)
    return nullcontext(Gather(options, context.template(options.key), count, when))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="gather",
            about="Combines several messages, or the parts of a split message, into one.",
            options=GatherOptions,
            main="key",
            source_fields=lambda options: ["gathered"],
            open=_open,
            trusted=True,
            warnings=_warnings,
            effect=lambda options: StepEffect(body="tree", needs_tree=True, reads_only_options=True),
            check=_check,
            stateful=True,
            example="""do = [
  { read = "json" },
  { gather = "{body.order}", until = { count = "{body.lines}", idle = "30s", max_age = "1h" }, late = "park" },
]""",
        )
    ]
