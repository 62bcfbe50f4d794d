"""Answers requests in memory, without storing them, for a source with `keep = "undelivered"`.

Nothing is promised to their callers, so they skip the outbox. The planners and lanes are those of all messages: this
package only holds in memory what the store holds for the others.

Begin with `acceptor.py`, then read `responder.py`. `request.py` has the state of one request, and `open_writes.py` the
record of a write whose outcome is unknown.
"""
