"""Checks that need the whole configuration, one module for each kind of problem.

Begin in `linter.py`, which runs most of them. `targets.py` and `replies.py` are typical checks. `fields/` follows the
body of a message through a route, and `values/` looks at the values in expressions.
"""
