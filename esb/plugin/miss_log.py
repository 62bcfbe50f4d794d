"""Logs the paths of a step that reach nothing, and holds a message that seems to have their fields elsewhere."""

import logging
from collections import Counter
from collections.abc import Mapping, Sequence

from esb.message.guesses import WORK, GuessExample, note_example, note_guess
from esb.message.message import Message
from esb.message.trees.missed_fields import Keys, find_namesakes, is_below, named_keys
from esb.message.trees.tree_path import TreePath

log = logging.getLogger("esb.steps")

MISS_EVENT = "step.path_missed"
MissCounts = tuple[int, dict[str, int]]
"""A number of messages, and their misses by path."""


class MissLog:
    """Logs the 1st, 10th, 100th ... message in which a path of one step reaches nothing. An optional field is often
    absent, so only a path that has never reached anything is a warning."""

    def __init__(self, step: str) -> None:
        self._step = step
        self._message_count = 0
        self._misses: Counter[str] = Counter()

    def count(self, message: Message, missed: Sequence[TreePath]) -> None:
        """Counts a message, with the paths that have reached nothing in it."""
        self._message_count += 1
        for path in missed:
            misses = self._add_miss(path.text)
            if misses > 0:
                self._log(logging.WARNING if misses >= self._message_count else logging.INFO, message, path.text)

    def hold_if_elsewhere(self, message: Message, paths: Sequence[TreePath], missed: Sequence[TreePath]) -> None:
        """Holds a message that has the field of a path in another place or spelling, which no path of the route names.

        It is for a step that hides values, and gets the message before its change. The names of segments are fixed, so
        their formats are not searched.
        """
        if message.tree_rules.numbered or message.tree_rules.drop is not None:
            return
        for path in paths:
            keys = named_keys(path.keys)
            places = find_namesakes(message.body, keys, is_missed=path in missed) if keys else ()
            for place in places:
                if not _is_hidden(place, paths):
                    self._note_namesake(path, place)
                    break

    def _note_namesake(self, path: TreePath, place: Keys) -> None:
        """Notes the doubt that a path reaches nothing, while its field stays readable in another place or spelling.

        The names above the field may be data, so only the example has them.
        """
        meaning = f'{path.text} reaches nothing, and "{place[-1]}" in another place or spelling stays readable'
        note_guess(meaning, f"add its path to {self._step}, or correct {path.text}", is_notice=True)
        found = "body" + "".join(f".{key}" if str(key).isidentifier() else f"['{key}']" for key in place)
        note_example(GuessExample(meaning, place[-1], f'{path.text} reaches nothing. Add "{found}" to {self._step}'))

    def count_unseen(self, message: Message, hints: Mapping[str, str]) -> None:
        """Counts a message in which paths have missed that have never reached anything.

        `hints` has the end of the log line for each path. The first miss of a path without a hint is not logged, since
        the next message may have that field.
        """
        self._message_count += 1
        for path, hint in hints.items():
            misses = self._add_miss(path)
            unlogged_misses = 0 if hint else 1
            if misses > unlogged_misses:
                self._log(logging.WARNING, message, path, hint)

    def take(self) -> MissCounts | None:
        """Returns the counts, and begins again at zero."""
        counts = (self._message_count, dict(self._misses)) if self._message_count else None
        self._message_count = 0
        self._misses.clear()
        return counts

    def can_add(self, counts: MissCounts) -> bool:
        """Returns whether `add` can take these counts without skipping a line that is due in the log."""
        _, misses = counts
        totals = (self._misses[path] + more + 1 for path, count in misses.items() for more in range(count))
        return not any(map(_is_power_of_ten, totals))

    def add(self, counts: MissCounts) -> None:
        """Adds the counts of another process."""
        messages, misses = counts
        self._message_count += messages
        self._misses.update(misses)

    def _add_miss(self, path: str) -> int:
        """Counts a miss of the path. Returns the new total if that is a power of ten, and otherwise 0."""
        misses = self._misses[path] = self._misses[path] + 1
        return misses if _is_power_of_ten(misses) else 0

    def _log(self, level: int, message: Message, path: str, hint: str = "") -> None:
        log_fields = {"route": message.route, "message_id": message.uid, "event": MISS_EVENT}
        text = "%s: %s reached nothing in %d of %d messages%s"
        log.log(level, text, self._step, path, self._misses[path], self._message_count, hint, extra=log_fields)


def _is_hidden(place: Keys, paths: Sequence[TreePath]) -> bool:
    """Whether the running step, or another one of its route, takes care of a place in the body."""
    work = WORK.get()
    is_named = is_below(place, [named_keys(path.keys) or path.keys for path in paths])
    return is_named or (work.watch is not None and work.watch.hides(place, work.place))


def _is_power_of_ten(number: int) -> bool:
    return str(number).rstrip("0") == "1"
