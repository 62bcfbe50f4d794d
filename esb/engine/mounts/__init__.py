"""Notices when a folder's network share is no longer mounted, so that sources and targets do not use the empty mount
point.

Begin with `guard.py`. `mount_table.py` reads the mounts of the system, and `known_mounts.py` remembers them over a
restart. `private_mounts.py` finds the folders that only the bus can see.
"""
