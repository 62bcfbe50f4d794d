"""Counts calls, for tests of speed that use no clock."""

from __future__ import annotations

from cProfile import Profile


def count_python_calls(profile: Profile) -> int:
    """Leaves out built-in functions, which Python 3.15 records in spite of `Profile(builtins=False)`."""
    return sum(entry.callcount for entry in profile.getstats() if not isinstance(entry.code, str))
