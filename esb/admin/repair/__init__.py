"""Says what a stored delivery should be now, for all repairs. Begin with `comparison.py`."""
