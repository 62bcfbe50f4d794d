"""Trees: the dicts, lists and single values that a body consists of once it is read.

Begin with `tree.py`. `tree_path.py` addresses a value, `tree_edits.py` changes it, and `tree_types.py` gives it a
type.

`tree_types.py` applies the `types` and the `shape` of a `read` to a document, and `esb/engine/staged/typed_parts.py`
applies them to the parts of a split. The readers of CSV, workbooks and XML apply `types` themselves, so that they can
name the line of a wrong value.

`missing_names.py` handles a name that a message has only in another letter case, and
`esb/engine/routing/watches/gone_names.py` reports missing names in the status. If you add a construct that reads names,
add it to `tests/engine/routing/test_missing_names.py`.
"""
