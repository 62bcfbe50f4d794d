"""`[auth.NAME]`: logins for requests in both directions. Begin with `auths.py`."""
