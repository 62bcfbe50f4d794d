"""The store: keeps every accepted message and every delivery until its outcome, in SQLite.

Begin with `store.py`, which lists its parts. `writer.py` commits in groups, `outbox/` holds the transactions, `sqlite/`
files and connections, `parts/` the parts of many rows. A query is a function of a connection, given to `Store.read` or
`Store.query`; those of operators are in `esb/admin/store/`. Only this package uses aiosqlite.

To write a record to the journal, call `log_action`. Only `journal_chain.py` inserts or changes these records.
"""
