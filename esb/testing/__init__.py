"""Tests routes and plugins without the real systems.

Begin with `harness.py`, a whole bus in memory, which `pytest_plugin.py` offers as fixtures. `config_tests/` runs the
`[[test]]` entries of a configuration, `plugin_checks/` is `esb plugin check`, and `recordings/` serves `esb record` and
`esb mock`.
"""
