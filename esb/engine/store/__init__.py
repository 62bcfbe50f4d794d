"""The store: keeps every accepted message and every delivery until its outcome, in SQLite.

Begin with `store.py`: the methods that the other packages call. `writer.py` commits them in groups, `outbox/` holds the
transactions, `operator/` the queries and actions of operators, `sqlite/` files and connections. Only this package uses
aiosqlite.
"""
