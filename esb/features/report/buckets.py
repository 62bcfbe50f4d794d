"""The default period of a report and the buckets of its delays, for the bus and for the command."""

from typing import Final

DELAY_BOUNDS_S: Final = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2, 5, 10, 30, 60, 300, 900, 3600, 21_600, 86_400)
DEFAULT_PERIOD: Final = "7d"
BUCKET_NAMES: Final = (*map(str, DELAY_BOUNDS_S), "inf")
"""The keys of `delays`: the upper bound in seconds of the deliveries that each one counts."""
