"""Queries and actions of operators: messages, dead letters, replays, the history of configurations.

Begin with `message_queries.py` for reading and `dead_letters.py` for actions.
"""
