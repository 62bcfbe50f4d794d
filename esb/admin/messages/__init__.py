"""Finds, explains and sends messages.

Read `message_view.py` first, then `search.py` and `message_trace.py`. `backlog.py` and `waiting_reasons.py` explain why
something waits.
"""
