"""Queries and actions of operators on the store: messages, dead letters, replays, backups, and the history of
configurations.

Begin with `message_queries.py` for reading and `dead_letters.py` for actions.
"""
