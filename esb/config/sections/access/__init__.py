"""Reads the sections about connections, logins and users. Begin with `connections.py` and `logins.py`."""
