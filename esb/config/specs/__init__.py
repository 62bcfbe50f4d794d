"""The sections of `routes.toml` as typed values. `Config` in `esb/config/model.py` holds them all.

Read `components.py` first, then `routes.py` and `targets.py`, which build on it. `bus.py`, `access.py` and `checks.py`
have the other sections.
"""
