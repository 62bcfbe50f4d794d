"""Says what a stored delivery should be now, for all repairs. Begin with `comparison.py`.

Its function `compare` has no effects. A command that repairs consists of a selection, a row in `commands.py`, and its
wording.
"""
