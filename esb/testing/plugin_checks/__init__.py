"""Checks components against the rules for plugins, without any written test (`esb plugin check`).

Each component is tried in a process of its own, against the peer of its `Sample`. Begin with `process.py`, which starts
`__main__.py`. Then read `components.py` and `trial.py`, and the rules in `sources.py`, `targets.py` and `codecs.py`.
"""

from esb.testing.plugin_checks.findings import Finding
from esb.testing.plugin_checks.process import check_plugin, check_shipped

__all__ = ["Finding", "check_plugin", "check_shipped"]
