"""Forwards incoming messages from any cluster node to the node that owns their route (its home), through a queue at the
broker (the inbox).

Begin with `inboxes.py`. `forwarder.py` sends the frames of `frames.py`, and `reader.py` accepts them at the home. A
deposit is a message that was acknowledged while its home was away: `deposits.py` stores it, and `ledger.py` tracks it
until then.
"""
