"""Finds the first message of a repeat in the store of another worker. Begin with `finder.py`."""
