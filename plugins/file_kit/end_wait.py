"""Delays the reading of a file that may be unfinished, because its sender may only have paused."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal, Protocol

from esb_plugins.file_kit.file_ends import ends_within_line, has_end_mark
from esb_plugins.file_kit.file_names import as_patterns, display_name
from esb_plugins.file_kit.source_rules import RECHECK_FACTOR

from esb import Context, Duration, OptionError, StoreError

WAIT_KEY: Final = "open lines"
"""The key of the wait among the problems of a source."""
_BINARY_MEDIA_TYPE: Final = "application/octet-stream"
"""That of records with a known length, as of a copybook. They need no line end, although they may look like text."""
_LINES_ENDINGS: Final = (".jsonl", ".ndjson")
_MARKED_ENDINGS: Final = (".json", ".xml", ".edi", ".x12", ".pdf", ".zip", ".xlsx", ".png", ".jpg", ".jpeg", ".asc")
"""The usual endings of the names of files that have an end mark."""

LastEvent = Literal["", "closed", "renamed"]
"""What the writer of a file has done last; "" if that is unknown, or if it has written."""
NeededEnd = Literal["", "line end", "end mark"]
"""What the content of a file must end with to be read now."""


class WaitOptions(Protocol):
    """The options of a source that decide how long its files wait."""

    @property
    def match(self) -> str | tuple[str, ...]: ...

    @property
    def settled(self) -> Duration | None: ...

    @property
    def settled_s(self) -> float: ...

    @property
    def trigger(self) -> str | None: ...


class EndWait:
    """Decides which settled files wait longer for their end, and reports them.

    `seconds` is that wait. It is 0 with a trigger, and if the files of the source appear whole (`is_atomic`).
    """

    def __init__(self, context: Context, options: WaitOptions, *, is_atomic: bool = False) -> None:
        self._context = context
        self._has_written_time = options.settled is not None
        self._shown: str | None = None
        self._is_always_whole = is_atomic or options.trigger is not None
        self.seconds = 0.0 if self._is_always_whole else RECHECK_FACTOR * options.settled_s

    def needed_end(self, last_event: LastEvent, *, unchanged_s: float, age_s: float) -> NeededEnd:
        """Returns what a file needs to be read now.

        The listings have shown it unchanged for `unchanged_s`, and its modification time is `age_s` ago. A closed file
        still needs its line end, because an aborted upload closes its file too.
        """
        if last_event == "renamed" or max(unchanged_s, 0) >= self.seconds:
            return ""
        if self._has_written_time:
            return "line end"
        if age_s >= self.seconds:
            return ""
        return "line end" if last_event == "closed" else "end mark"

    def lacks_end(self, needed: NeededEnd, name: str, content: bytes | Path) -> bool:
        """Whether a file must wait, because it lacks the end that it needs. Blocks, and raises OSError."""
        match needed:
            case "":
                return False
            case "line end":
                is_text = self._context.accepted_format().media_type != _BINARY_MEDIA_TYPE
                return is_text and ends_within_line(content)
            case "end mark":
                return self._is_json_lines(name) or not has_end_mark(content)

    def _is_json_lines(self, name: str) -> bool:
        """Whether a file has a document in each line, so that the end of one is not the end of the file."""
        return name.lower().endswith(_LINES_ENDINGS) or "ndjson" in self._context.accepted_format().media_type

    def proof_fields(self, last_event: LastEvent) -> dict[str, bool]:
        """Returns the field of `source` which says that a file is certainly complete, or no field.

        Only plain text gets it, because only a short last line of fixed width needs that proof.
        """
        is_whole = self._is_always_whole or last_event == "renamed"
        is_needed = is_whole and self._context.accepted_format().media_type.startswith("text/plain")
        return {"complete": True} if is_needed else {}

    def is_over(self, seen_at: float) -> bool:
        """Whether a content that was first seen at this time has waited long enough."""
        return self._context.clock.now() - seen_at >= self.seconds

    async def report(self, names: Sequence[str]) -> None:
        """Shows the waiting files in the status. They are no problem, because nobody needs to act on them."""
        reason = self._describe(names) if names else ""
        if reason == self._shown:
            return
        with suppress(StoreError):  # the next poll tries again
            if reason:
                await self._context.problems.report(WAIT_KEY, "up", "waits for the end of a file", reason)
                self._context.logger("file").info("%s", reason)
            else:
                await self._context.problems.end(WAIT_KEY)
            self._shown = reason

    def _describe(self, names: Sequence[str]) -> str:
        more = f" (and {len(names) - 1} more)" if len(names) > 1 else ""
        if self._has_written_time:
            doubt = "ends within a line"
            cure = "A last line end or a trigger file avoids the wait"
        else:
            doubt = "may be unfinished"
            cure = "To shorten the wait, write settled or trigger"
        wait = f"it is read when it has not changed for {self.seconds:g}s"
        return f"{display_name(min(names))}{more} {doubt}, so {wait}. {cure}"


def long_wait_warnings(options: WaitOptions) -> Iterator[OptionError]:
    """Yields a warning for a source that cannot see its files closed, if they would get the long wait."""
    has_end_marks = all(pattern.lower().endswith(_MARKED_ENDINGS) for pattern in as_patterns(options.match))
    if options.settled is None and options.trigger is None and not has_end_marks:
        wait = Duration(RECHECK_FACTOR * options.settled_s)
        yield OptionError(
            "",
            f"a file without an end mark, such as CSV, waits for {wait}, because its upload may only have paused",
            'write settled = "10s" if the sender renames its files or never pauses that long, or else a trigger',
            code="W851",
        )
