"""Logs the paths of a step that reach nothing."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping, Sequence

from esb.message.message import Message
from esb.message.tree_path import TreePath

log = logging.getLogger("esb.steps")


class MissLog:
    """Logs the 1st, 10th, 100th ... message in which a path of one step reaches nothing. An optional field is often
    absent, so only a path that has never reached anything is a warning."""

    def __init__(self, step: str) -> None:
        self._step = step
        self._messages = 0
        self._misses: Counter[str] = Counter()

    def count(self, message: Message, missed: Sequence[TreePath]) -> None:
        """Counts a message, with the paths that have reached nothing in it."""
        self._messages += 1
        for path in missed:
            if (misses := self._add_miss(path.text)) > 0:
                self._log(logging.WARNING if misses >= self._messages else logging.INFO, message, path.text)

    def count_unseen(self, message: Message, hints: Mapping[str, str]) -> None:
        """Counts a message, with paths that have never reached anything, each with the end of its line. The first miss
        of a path without a hint is not logged: the next message may have it."""
        self._messages += 1
        for path, hint in hints.items():
            if self._add_miss(path) > (0 if hint else 1):
                self._log(logging.WARNING, message, path, hint)

    def _add_miss(self, path: str) -> int:
        """Returns the number of misses when it is a power of ten, else 0."""
        misses = self._misses[path] = self._misses[path] + 1
        return misses if str(misses).rstrip("0") == "1" else 0

    def _log(self, level: int, message: Message, path: str, hint: str = "") -> None:
        about = {"route": message.route, "message_id": message.uid, "event": "step.path_missed"}
        text = "%s: %s reached nothing in %d of %d messages%s"
        log.log(level, text, self._step, path, self._misses[path], self._messages, hint, extra=about)
