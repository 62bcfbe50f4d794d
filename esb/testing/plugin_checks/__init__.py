"""Checks components against the rules for plugins, without any test written (`esb plugin check`). Each component is
tried in a process of its own, against the peer of its `Sample`."""

from esb.testing.plugin_checks.findings import Finding
from esb.testing.plugin_checks.process import check_plugin, check_shipped

__all__ = ["Finding", "check_plugin", "check_shipped"]
