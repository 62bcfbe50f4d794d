"""The commands that change the configuration of a running bus. Begin with `plan.py`, then read `apply_rollback.py`."""
