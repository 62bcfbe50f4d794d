"""The commands that write, check and try a configuration. Most need no running bus. Begin with `check.py`."""
