"""The step `resequence`: passes messages on in the order of their numbers."""

import hashlib
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import Any, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb import (
    Component,
    Context,
    Duration,
    Fold,
    Folded,
    Message,
    MessageError,
    StepEffect,
    Template,
    Text,
    hook,
)

MAX_RELEASED = 200
"""Messages that are released at a time."""
MAX_GAPS = 100
"""Skipped gaps that are remembered for each stream. A message from an older gap counts as a duplicate."""
DIGEST_BYTES = 6
MAX_SEEN_BYTES = 2000 * DIGEST_BYTES
"""Room for the two digests of each of the last 1,000 messages of a stream."""
_DECIDE_DUPLICATES = 'A release sends it. To decide for all, write duplicates = "drop" or "pass" beside resequence'
_encode_sorted = msgspec.json.Encoder(order="sorted").encode

Handling = Literal["park", "drop", "pass"]


class ResequenceOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `resequence`.

    `number` is the sequence number of a message, `key` its sequence; the first number is `first`. A missing number is
    waited for as long as `gap`; then the next ones continue. `duplicates` handles a number that has been processed
    already. Without it, a repeat is dropped, and other content is parked. `late` handles a number that arrives after
    its gap was given up. A sequence without messages for `forget` starts again.
    """

    number: Template
    key: Template = Template("")
    gap: Duration = Duration(60)
    duplicates: Handling | None = None
    late: Handling = "park"
    first: int = 1
    forget: Duration = Duration(30 * 86400)


class Resequence(Fold):
    """Orders one stream. Its state is the `next` number, the ranges of numbers that `wait` (each with its start time),
    the `gaps` that were skipped, the time of the `last` message, and the digests of the latest messages (`seen`)."""

    version = 1
    of_parts = False

    def __init__(self, options: ResequenceOptions, number: Text, key: Text) -> None:
        self._options = options
        self._number = number
        self._key = key

    def key(self, message: Message) -> str:
        return self._key.key(message)

    def fold(self, state: Any, message: Message, now: float) -> Folded:
        """Decides what happens to a message, and returns the stream's new state."""
        state = {"next": self._options.first, "wait": [], "gaps": []} if state is None else state
        state = {**state, "last": now}
        number = self._parse_number(message)
        if self._options.duplicates is not None:
            return self._place(state, number, now)
        seen = state.get("seen", b"")
        digests = _list_digests(number, message)
        if any(digest in seen for digest in digests):
            return self._place(state, number, now)
        folded = self._place({**state, "seen": b"".join([seen, *digests])[-MAX_SEEN_BYTES:]}, number, now)
        if not folded.is_duplicate:
            return folded
        reason = f"number {number} was used for other content, or too long ago to compare. {_DECIDE_DUPLICATES}"
        return replace(folded, fate="parked", reason=reason, is_duplicate=False)

    def _place(self, state: Any, number: int, now: float) -> Folded:
        """Decides by the number alone whether a message passes, waits, or is late or a duplicate."""
        expected = state["next"]
        if number < expected:
            return self._handle_passed(state, number, now)
        if any(first <= number <= last for first, last, _ in state["wait"]):
            return self._handle(state, now, f"duplicate: number {number} waits already", number, is_duplicate=True)
        if number == expected:
            state["next"] = number + 1
            return Folded(state=state, due=self._next_deadline(state, now), fate="passes")
        state["wait"] = _add_to_runs(state["wait"], number, now)
        reason = f"waits for number {_first_missing(state)}"
        return Folded(state=state, due=self._next_deadline(state, now), fate="waits", place=number, reason=reason)

    def _parse_number(self, message: Message) -> int:
        value = self._number.fill(message)
        try:
            return int(value)
        except TypeError, ValueError:
            text = f"resequence: {value!r:.40} is not a number"
            raise MessageError(text, code="M344", place=str(self._number.text)) from None

    def _handle_passed(self, state: Any, number: int, now: float) -> Folded:
        """Handles a number below the next one: a duplicate, or a late message from a skipped gap."""
        gap = next((gap for gap in state["gaps"] if gap[0] <= number <= gap[1]), None)
        if gap is None:
            return self._handle(state, now, f"duplicate: number {number} has gone on", number, is_duplicate=True)
        rest = [[gap[0], number - 1], [number + 1, gap[1]]]
        state["gaps"] = [item for item in (*state["gaps"], *rest) if item != gap and item[0] <= item[1]]
        return self._handle(state, now, f"late: number {number} was waited for no longer", number, is_duplicate=False)

    def _handle(self, state: Any, now: float, reason: str, number: int, *, is_duplicate: bool) -> Folded:
        """Passes, parks or drops a duplicate or late message, as the options say."""
        handling = self._options.duplicates if is_duplicate else self._options.late
        fate: Literal["passes", "parked", "dropped"] = (
            "passes" if handling == "pass" else "parked" if handling == "park" else "dropped"
        )
        due = self._next_deadline(state, now)
        return Folded(state=state, due=due, fate=fate, reason=reason, is_duplicate=is_duplicate, place=number)

    def _next_deadline(self, state: Any, now: float) -> float:
        """Returns when the first waiting range is released, or when an idle stream is forgotten."""
        if not state["wait"]:
            return float(state["last"] + self._options.forget)
        first, _, since = state["wait"][0]
        return now if first == state["next"] else float(since + self._options.gap)

    def on_timeout(self, state: Any, now: float) -> Folded:
        """Releases the first range of waiting messages when it is due, or forgets a stream that has been idle."""
        if not state["wait"]:
            is_expired = now >= state["last"] + self._options.forget
            return Folded() if is_expired else Folded(state=state, due=self._next_deadline(state, now))
        (first, last, since), *others = state["wait"]
        gaps = state["gaps"]
        if first > state["next"]:
            if now < since + self._options.gap:
                # A clock that was set back does not make the wait longer.
                state = {**state, "wait": [[first, last, min(since, now)], *others]}
                return Folded(state=state, due=self._next_deadline(state, now))
            gaps = [*gaps, [state["next"], first - 1]][-MAX_GAPS:]
        released_until = min(last, first + MAX_RELEASED - 1)
        rest = [[released_until + 1, last, since]] if released_until < last else []
        state = {**state, "next": released_until + 1, "wait": [*rest, *others], "gaps": gaps}
        return Folded(state=state, due=self._next_deadline(state, now), frees=released_until)

    def explain(self, message: Message) -> str:
        stream = f' of stream "{self.key(message)}"' if self.key(message) else ""
        last = f"behind the ones before it, or after {self._options.gap}"
        return f"number {self._parse_number(message)}{stream} goes on {last}"

    def body(self, items: Sequence[Any]) -> Any:
        return list(items)  # not used: each message goes on by itself


def _list_digests(number: int, message: Message) -> list[bytes]:
    """Hashes a number with the bytes of its message, and with its values.

    A repeat has one of them in common: a step may add a time to the values, and a sender may write them another way.
    """
    contents = [message.raw] if message.raw else []
    with suppress(TypeError, ValueError, RecursionError):
        contents.append(_encode_sorted(message.body))
    return [hashlib.blake2b(b"%d %b" % (number, content), digest_size=DIGEST_BYTES).digest() for content in contents]


def _add_to_runs(runs: Sequence[Any], number: int, now: float) -> list[Any]:
    """Adds a sequence number to the ranges of numbers whose messages wait, and merges adjacent ranges."""
    made: list[Any] = []
    for first, last, since in sorted([*runs, [number, number, now]]):
        if made and made[-1][1] + 1 == first:
            made[-1] = [made[-1][0], last, min(made[-1][2], since)]
        else:
            made.append([first, last, since])
    return made


def _first_missing(state: Any) -> int:
    """Returns the first sequence number that has not arrived, for which the held messages wait.

    Waiting ranges that begin at the next expected number are skipped.
    """
    number: int = state["next"]
    for first, last, _ in state["wait"]:
        number = last + 1 if first == number else number
    return number


def _open(options: ResequenceOptions, context: Context) -> AbstractAsyncContextManager[Resequence]:
    return nullcontext(Resequence(options, context.template(options.number), context.template(options.key)))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="resequence",
            about="Puts messages into the order of their sequence numbers.",
            options=ResequenceOptions,
            main="number",
            open=_open,
            trusted=True,
            effect=lambda options: StepEffect(body="same", reads_only_options=True),
            stateful=True,
            example="""do = [
  { read = "json" },
  { resequence = "{body.seq}", key = "{body.stream}", gap = "1m" },
]""",
        )
    ]
