"""Parts of many rows: the form in which the rows of a split are stored while nothing needs them alone.

A part is the message and the deliveries of its first row, with the bodies of all rows. The other rows have their uids
and reserved row numbers, but no rows in the tables. Three rules make them behave like messages:

- Whatever counts messages or deliveries counts the rows of a part (`registry.rows_of`).
- A part only waits, succeeds, expires or is gathered. Any other outcome divides it first (`outcomes.py`).
- Whatever shows or changes a message for a person divides its part first (`registry.require_alone`, `on_demand.py`).

`dividing.py` writes exactly the rows that a split without parts would have left. `numbering.py` reserves their numbers,
and `older_parts.py` takes over the parts of releases up to 1.0.
"""
