"""Compares the responses of an old and a new target."""
