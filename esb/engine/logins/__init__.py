"""Counts refused logins for each account, so that a wrong password does not lock the account (R17).

A "use" is a source, target or lookup that logs in. This package decides which use may try a login. Begin with
`login.py`. `account.py` finds the uses that share a login, `registry.py` keeps the logins of a bus, `source_login.py`
applies them to sources, and `news.py` shares refusals with other workers and nodes.

The uses of one system also share their clients, which `esb/network/server_pool.py` lends, and
`esb/engine/connection_pauses.py` pauses them together.
"""
