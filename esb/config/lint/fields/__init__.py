"""Checks that follow the fields of a body through the steps of a route. Begin with `known_fields.py`."""
