"""The outbox: the transactions and queries that store messages and deliveries, and change their states.

Read the way of a message in this order:

1. `rows.py`: builds the rows of a planned message in memory, as a `PendingWrite`.
2. `lifecycle.py`: `accept` stores pending writes, and `settle` stores the outcome of a delivery.
3. `transaction.py`: inserts the rows, and collects the work for the end of the transaction.
4. `engine_queries.py`: reads the deliveries that are due.
5. `transitions.py`: every other change of state. `tests/support/store_invariants.py` lists what all changes keep.

The other modules have one topic each:

- Repeats: `idempotency/`, `positions.py`.
- Order: `ordering.py` at a target, `turns.py` on a route, `free_turns.py` before a target.
- Retries: `early_retries.py`, `delivery_batches.py`.
- Counts: `accounting.py`, `unsaved_counts.py`, `repairs.py`.
- The index of newest values: `record_keys.py`, `value_index.py`, `value_indexing.py`.
- Actions of operators: `reentry.py`, `newer_values.py`, `outdated_marks.py`, `retarget.py`, `moved_targets.py`.
- Groups of nodes: `handed_over.py`, `home_records.py`.
- Encodings: `facts.py`, `file_names.py`.

A *line* is the sequence of deliveries, or of messages, with the same order key; its *head* is the first of them. The
*ledger* is the table of known keys. A `row` of the type int is the id of a row. In the row of a message, `open` counts
its unfinished work, and `worst` is the highest `END_SEVERITY` of its deliveries.

Releases, replays, edits and waivers all pass `reenter` in `reentry.py`, so write a rule for repairs there.
`ValueIndex.judge` says whether a value is outdated: `record_keys.py` defines a record, `ages.py` defines its age, and
`newer_values.py` guards the repairs. `facts.py` gives the stage of a message, and says whether a delivery is a request
or a stop of a routing slip, both in Python and in SQL.
"""
