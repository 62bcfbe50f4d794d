"""Tries the text of the editor on a sample, in a process of its own. Begin with `__main__.py` and `run.py`."""
