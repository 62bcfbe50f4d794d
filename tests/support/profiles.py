"""Counts calls, for tests of speed that use no clock."""

from collections import Counter
from cProfile import Profile


def count_python_calls(profile: Profile) -> Counter[str]:
    """Leaves out built-in functions, which Python 3.15 records in spite of `Profile(builtins=False)`."""
    calls: Counter[str] = Counter()
    for entry in profile.getstats():
        if not isinstance(entry.code, str):
            calls[entry.code.co_name] += entry.callcount
    return calls
