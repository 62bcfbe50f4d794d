"""The messages that format 2 would have given another result, while the bus runs a configuration of format 1."""

from __future__ import annotations

import asyncio
import logging
import traceback
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import Clock
from esb.config.file_paths import relative_name
from esb.config.model import Config, Place
from esb.config.sections.option_values import leaves
from esb.config.sections.waivers import MESSAGE_WARNING, is_waived
from esb.config.tools.affected_routes import affected_routes, places_of_route
from esb.engine.running_config import RunningConfig
from esb.errors import Problem
from esb.message.config_format import MAX_NOTES, describe_difference
from esb.message.masking import Mask
from esb.message.message import Message
from esb.redaction import one_line

log = logging.getLogger("esb.config")

MAX_PLACE_CHARS: Final = 120
_SECTIONS_WITHOUT_RULES: Final = ("test", "probe", "waive")

Lines = Sequence[tuple[Place, str]]


class FormatNote(Struct, frozen=True):
    """The first message that has shown a difference at a `text` of the configuration. `route` and `uid` are "" where no
    message was being planned."""

    difference: str
    text: str
    route: str
    uid: str


class LocatedNote(Struct, frozen=True):
    """The `lines` of a note, each as its section and its text, and a warning for each."""

    lines: frozenset[tuple[Place, str]]
    problems: Sequence[Problem]


class FormatNotes:
    """Collects the notes of the running bus in memory, and logs each once. After a start the next such message makes
    the note again."""

    def __init__(self, running: RunningConfig, clock: Clock) -> None:
        self._running = running
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._notes: dict[FormatNote, LocatedNote] = {}

    def add(self, difference: str, text: str) -> None:
        """Notes a difference for the message that this thread plans. Any thread may call it."""
        note = FormatNote(difference, text, *_find_planned_message())
        with suppress(RuntimeError):  # the bus has stopped
            self._loop.call_soon_threadsafe(self._keep, note)

    def _keep(self, note: FormatNote) -> None:
        config = self._running.config
        is_known = any((known.difference, known.text) == (note.difference, note.text) for known in self._notes)
        if config.format > 1 or is_known or len(self._notes) >= MAX_NOTES:
            return
        route = config.routes.get(note.route)
        if route is not None and route.once is not None and note.text in route.once:
            note = replace(note, uid="")  # the message gets its id from this key
        self._notes[note] = _locate(note, config, _list_lines(config))
        if (problem := self._first_not_waived(note)) is not None:
            extra = {"route": note.route, "message_id": note.uid, "event": "format.differs", "code": problem.code}
            log.warning("%s: %s", format_title(note), format_reason(config, problem), extra=extra)

    def _first_not_waived(self, note: FormatNote) -> Problem | None:
        running = self._running
        today = datetime.fromtimestamp(self._clock.now(), running.services.zone).date()
        problems = self._notes[note].problems
        return next((item for item in problems if not is_waived(item, running.config, today)), None)

    def list_open(self) -> list[tuple[FormatNote, Problem]]:
        """The notes that no waiver covers, the oldest first, each with its problem."""
        return [(note, problem) for note in self._notes if (problem := self._first_not_waived(note)) is not None]

    def apply_config(self, before: Config) -> None:
        """Ends the notes whose line or format the running configuration has changed."""
        after = self._running.config
        earlier, self._notes = self._notes, {}
        if not earlier or before.format != after.format:
            return
        lines, affected = _list_lines(after), affected_routes(before, after)
        for note, old in earlier.items():
            new = _locate(note, after, lines)
            if old.lines & new.lines if old.lines else note.route not in affected:
                self._notes[note] = new

    def clear(self) -> None:
        """Forgets all notes, so that the next message makes them again."""
        self._notes.clear()
        self._running.services.format.forget()


def _find_planned_message() -> tuple[str, str]:
    """The route and the id of the innermost message on the stack. A note is rare, so planning need not pass each
    message down to its operators and formats."""
    values = (value for frame, _ in traceback.walk_stack(None) for value in list(frame.f_locals.values()))
    return next(((value.route, value.uid) for value in values if type(value) is Message), ("", ""))


def _list_lines(config: Config) -> Lines:
    """Every text of the configuration that can shape a message."""
    sections = {key: value for key, value in config.raw_values.items() if key not in _SECTIONS_WITHOUT_RULES}
    return [(place, value) for place, value in leaves(sections) if isinstance(value, str)]


def _locate(note: FormatNote, config: Config, lines: Lines) -> LocatedNote:
    """Finds the lines that are the text of a note, those of its route first. Without such a line the shortest one that
    contains the text counts, and without that a section."""
    own = {place[:2] for place in places_of_route(config, note.route)}
    part = note.text[:-1] if note.text.endswith("()") else note.text  # `translate()` names any call
    found = [(place, value) for place, value in lines if part in value]
    found.sort(key=lambda line: (line[0][:2] not in own, len(line[1])))
    equal = [(place, value) for place, value in found if value.strip() == note.text.strip()]
    near = [(place, value) for place, value in found if place[:2] in own or place[0] != "route" or not note.route]
    found = equal or near[:1]
    text = one_line(Mask(config.bus.hide).text(note.text), MAX_PLACE_CHARS)
    problem = Problem(MESSAGE_WARNING, describe_difference(note.difference, text), severity="warning")
    places = [place for place, _ in found] or [_find_section(note, config)]
    problems = [config.locate(place, problem) for place in places[:MAX_NOTES]]
    return LocatedNote(frozenset((place[:2], value) for place, value in found), problems)


def _find_section(note: FormatNote, config: Config) -> Place:
    """The section that a text such as `lookup.countries` names, else the route, else the line of the format."""
    kind, name, *_ = *note.text.split("."), ""
    if isinstance(sections := config.raw_values.get(kind), Mapping) and name in sections:
        return kind, name
    return ("route", note.route) if note.route in config.routes else ("esb",)


def format_title(note: FormatNote) -> str:
    """One sentence that names the message and its route."""
    message = f"Message {note.uid} of route {note.route}" if note.uid else "A message"
    return f"{message} would get another result with esb = 2"


def format_reason(config: Config, problem: Problem) -> str:
    """The line, the difference, and what to do. It has no value of a message."""
    line = f"{relative_name(Path(problem.file), config.folder)}:{problem.line} " if problem.file else ""
    hint = f'write esb = 2 and see esb plan, or keep the result with a [[waive]] at = "{problem.place}"'
    return f"{line}{problem.code} {problem.message}; {hint}"
