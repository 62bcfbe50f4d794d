"""Staged steps: splits, aggregations, and requests to other systems. They run after a message is committed.

Begin with `resume.py`, which explains how the planning of a stored message continues. `splitter.py`, `aggregator.py`
and `request_reply.py` are the three tasks; each runs in a `StageLoop`. Steps with requests implement
`request_protocol.py`.
"""
