"""Regular expressions that are compiled at their first use. Most are for rare input, and together they cost every start
and every command a noticeable time."""

from __future__ import annotations

import re
from typing import Any, AnyStr, cast


class LatePattern:
    """Has the attributes of the compiled pattern. The functions of `re` do not accept it: call its methods."""

    def __init__(self, pattern: str | bytes, flags: int) -> None:
        self.pattern = pattern
        self._flags = flags

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        value = getattr(re.compile(self.pattern, self._flags), name)
        setattr(self, name, value)
        return value


def compile_late(pattern: AnyStr, flags: int = 0) -> re.Pattern[AnyStr]:
    """Like `re.compile`, for a constant of a module."""
    return cast("re.Pattern[AnyStr]", LatePattern(pattern, flags))
