"""The state that all uses of one login share, so that a wrong password does not lock the account (R17).

This package decides which use may try a login. The uses of one system also share their clients, which
`esb/network/server_pool.py` lends, and `esb/engine/connection_pauses.py` pauses them together.
"""
