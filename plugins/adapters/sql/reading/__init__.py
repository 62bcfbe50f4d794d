"""The three ways in which the source reads a table or a query. Read in this order:

- `pages` reads rows in a fixed order, by keyset pagination.
- `marked_rows` reads an outbox table, and marks or deletes its rows.
- `growing_column` polls incrementally. `position` keeps its watermark, `known_rows` recognises the rows that were read,
  and `late_rows` finds those that appear below the watermark.
- `export` makes one CSV message of a whole result, on a schedule. With `mark` its rows come from `new_rows`.
"""
