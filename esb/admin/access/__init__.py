"""Users, their rights, and the values that are hidden from them.

Read `rights.py` first, then `sign_in.py` (authentication), `route_scope.py` (rights by route) and `redactor.py` (hidden
values).
"""
