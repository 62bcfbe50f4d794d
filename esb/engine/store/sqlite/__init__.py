"""SQLite and the files beside it: connections, schema, large bodies, the disk.

Begin with `open_checks.py` (how a store is opened) and `connection.py` (the connection that writes).
"""
