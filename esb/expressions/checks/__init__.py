"""Checks a syntax tree before it runs. Begin with `type_checker.py`."""
