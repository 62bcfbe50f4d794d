"""The transactions and queries for messages whose planning goes on after their commit: splits, aggregations, requests
and releases.

Begin with `stages.py`, which has `OpenMessage` and `Progress`. `staged_messages.py` is the entry for the engine,
`open_messages.py` reads such messages, and `continuation.py` commits their progress. Then read `aggregates.py` for
groups, `step_requests.py` and `replies.py` for requests, and `topic_events.py` for topics.

Read and change the `headers`, `source` and `table_hash` of a stored message through `inherited.py`, because a part
stores only a mark where its parent has the same value.
"""
