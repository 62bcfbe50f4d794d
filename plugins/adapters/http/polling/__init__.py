"""The source `poll`, which asks an API at an interval. Read `poll_options.py`, `poll.py` and `poller.py` first."""
