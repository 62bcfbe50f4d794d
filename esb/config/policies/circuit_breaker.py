"""The circuit breaker of a target: counts failures and decides when to pause the target."""

import re
from collections import deque
from typing import Final

from msgspec import Struct

from esb.plugin.option_types import Duration

MAX_FAILURES: Final = 10_000
"""The highest count that a rule may have: each failure is kept in memory."""
_WITHIN: Final = re.compile(r"(\d+) failures in (\S+)")
_HINT: Final = 'write 5 for 5 failures in a row, or "10 failures in 1m", or "never"'


class OpenAfter(Struct, frozen=True):
    """The rule for when a circuit breaker opens: after a number of failures within a time, with successes between them
    allowed, or without a time after so many in a row.

    With 0 failures the target has no circuit breaker.
    """

    failures: int
    within: Duration | None = None

    @classmethod
    def parse(cls, value: object) -> OpenAfter:
        """Reads `5`, `"10 failures in 1m"` or `"never"`. Raises ValueError, whose text shows the right spelling."""
        if value == "never":
            return cls(0)
        match = _WITHIN.fullmatch(value.strip()) if isinstance(value, str) else None
        count = int(match[1]) if match is not None else value
        if type(count) is not int:
            raise ValueError(f"{value!r:.40} is not a number of failures; {_HINT}")
        if not 1 <= count <= MAX_FAILURES:
            raise ValueError(f'{count} failures; write a number from 1 to {MAX_FAILURES}, or "never"')
        return cls(count, None if match is None else Duration.parse(match[2]))

    def __str__(self) -> str:
        if not self.failures:
            return "never"
        return f"{self.failures} failures in {'a row' if self.within is None else self.within}"


class CircuitBreaker:
    """Counts the failures of one target. Without a rule it never opens."""

    def __init__(self, rule: OpenAfter | None) -> None:
        self._rule = rule
        self._failures: deque[float] = deque(maxlen=0 if rule is None else rule.failures)

    def record_failure(self, now: float) -> bool:
        """Counts a failure. Returns whether it opens the circuit."""
        self._failures.append(now)
        rule = self._rule
        if rule is None or not rule.failures or len(self._failures) < rule.failures:
            return False
        return rule.within is None or now - self._failures[0] <= rule.within

    def record_success(self) -> None:
        """Resets the count of failures in a row. A rule with a time still counts the failures."""
        if self._rule is not None and self._rule.within is None:
            self._failures.clear()

    def reset(self) -> None:
        """Forgets all failures, when the target resumes."""
        self._failures.clear()
