"""Reads the saved position of a poll, and the reset of an operator. Pure functions."""

from contextlib import suppress
from datetime import UTC
from decimal import Decimal
from typing import Any, Final

import msgspec
from esb_plugins.adapters.http.paging import Doubts, Progress
from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from esb_plugins.adapters.http.polling.poll_state import kind_of
from esb_plugins.adapters.http.polling.poll_window import as_time, parse_time
from msgspec.structs import replace

_decode: Final = msgspec.json.Decoder(float_hook=Decimal).decode


class Reset(msgspec.Struct, frozen=True):
    """An operator's request to reset the position of a poll, which is saved as the checkpoint "reset".

    Each worker saves it with the same `id` and its own time `at`, in milliseconds.
    """

    id: str
    at: int
    values: dict[str, str]


class _UnreadPoll(msgspec.Struct, frozen=True):
    """A poll that an earlier release has passed at an unexpected page of this `form`, in order to repeat it later."""

    position: Progress
    form: str

    def reset_values(self) -> dict[str, str]:
        """Returns the values of the reset that reads this poll again."""
        values = {name: str(value) for name, value in self.position.begun.items()}
        if self.position.window is not None:
            values["period"] = f"{as_time(self.position.window.start):%FT%TZ}"
        return values


def _read_checkpoint(checkpoint: bytes) -> Progress:
    """Decodes a checkpoint. Its unread polls count as given up. The first of each form stands for the later ones,
    because a reset to it reads them too."""
    fields = _decode(checkpoint)
    saved = msgspec.convert(fields, Progress)
    given_up = dict(saved.doubts.given_up)
    for poll in msgspec.convert(fields.get("doubts", {}).get("polls", []), list[_UnreadPoll]):
        given_up.setdefault(poll.form, poll.reset_values())
    return replace(saved, doubts=replace(saved.doubts, given_up=given_up))


def read_progress(options: HttpPoll, checkpoint: bytes | None, reset: bytes | None) -> Progress:
    """Returns the position to continue from. Raises ValueError for a reset with a wrong name or value."""
    saved = Progress(state=options.start) if checkpoint is None else _read_checkpoint(checkpoint)
    last_reset = None if reset is None else msgspec.json.decode(reset, type=Reset)
    if last_reset is None or last_reset.id == saved.reset[0] or last_reset.at < saved.reset[1]:
        return saved
    known = {**dict.fromkeys(options.state), **options.start, **saved.state}
    texts = dict(last_reset.values)
    start = None if options.period is None else texts.pop("period", None)
    if start is not None:
        parse_time(start, UTC)
    values = {name: _parse_value(name, text, known) for name, text in texts.items()}
    # The count goes on, because it is a part of the source message ids.
    return Progress(
        count=saved.count,
        state={**options.start, **values},
        reset=(last_reset.id, last_reset.at),
        window_start=start,
        doubts=Doubts(confirmed=saved.doubts.confirmed),
    )


def _parse_value(name: str, text: str, known: dict[str, Any]) -> Any:
    """Converts the text of a reset to a value of the kind that the state has. Raises ValueError."""
    if name not in known:
        raise ValueError(f'the state has no "{name:.40}". It has {", ".join(known) or "no values"}')
    current = known[name]
    value = text
    if isinstance(current, (int, float, Decimal)):
        with suppress(msgspec.DecodeError):
            value = _decode(text)
    kind = kind_of(current)
    if kind and kind_of(value) != kind:
        raise ValueError(f'{name} is a {kind} such as {current}, not "{text:.40}"')
    return value


def describe_position(options: HttpPoll, checkpoint: bytes | None, reset: bytes | None) -> dict[str, str]:
    """Describes the position for an operator: the state, the start of the window, and the page to go on with."""
    progress = read_progress(options, checkpoint, reset)
    page = {"following page": progress.url} if progress.url else {}
    start = progress.window_start if progress.window is None else f"{as_time(progress.window.start):%FT%TZ}"
    window = {"period": start} if options.period and start else {}
    return {name: str(value) for name, value in progress.state.items()} | window | page
