"""Endpoints that operate sources, targets, topics and backups.

Read `pauses.py` first, then `targets.py` and `sources.py`.
"""
