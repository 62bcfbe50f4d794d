"""The register records the stored name of each route, target and source, so that they keep their state when the
configuration renames or reorders them.

That state, such as positions, ids and keys, is called their "memory". A configuration is "bound" once it has these
stored names.

Begin with `matching.py`, which has the record and its pure rules. `source_marks.py` describes a source for them, and
`keeper.py` reads and saves the record at a start and at a reload. `own_ids.py` makes the message ids of a source from
its name. `name_matching.py` has the rules for renamed routes and targets, and `naming.py` applies them to a
configuration.

`losses.py` finds the memory that a change takes from its owner, and `left_behind.py` counts it. `rereading.py` says for
each source whether it would read its input again or continue at the position of another. It asks `source_inputs.py` and
`saved_positions.py`, and `rereading_texts.py` explains the result. `change_review.py` acts on both in a running bus.
`owners.py` and `placing.py` say which worker's store has the memory of a route.
"""
