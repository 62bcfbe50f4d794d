"""Trees: the dicts, lists and single values that a body consists of once it is read.

Begin with `tree.py`. `tree_path.py` addresses a value, `tree_edits.py` changes it, and `tree_types.py` gives it a
type.
"""
