"""Checks that need the whole configuration, one module for each kind of problem.

Begin in `linter.py`, which runs them all. `fields/body_flow.py` follows the body of a message through a route."""
