"""Checks of single expressions and texts whose value is not what it seems.

Each module has one kind of problem, and they can be read in any order. Begin with `constants.py`, a short one.
"""
