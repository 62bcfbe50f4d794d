"""The features of esb, one in each folder. Nothing outside this package imports them.

A feature's `__init__.py` shows how it joins (`esb/hooks.py`), and `NEEDS` there names the features that it imports.
"""

from typing import Final

FEATURES: Final = (
    "workers",
    "cluster",
    "tracing",
    "encryption",
    "erasure",
    "quality",
    "caller_limits",
    "counters",
    "ask_first",
    "policy",
    "page",
    "replay",
    "evidence",
    "drafts",
    "tables",
    "shadow",
    "dead_copies",
    "canary",
    "sql_lookups",
    "space_forecast",
    "alerts",
    "report",
    "catalog",
    "new_map",
    "workbench",
)
"""The order of their hooks, and so of their jobs and problems."""
