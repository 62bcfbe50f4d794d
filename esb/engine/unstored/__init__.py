"""Answers requests in memory: all that only read, and all of a source with `keep = "undelivered"`.

Their work ends with their caller's wait, so they skip the outbox. The planners and lanes are those of all messages:
this package only holds in memory what the store holds for the others. A request that has ended is saved once, before
its reply. With that `keep` it is only counted.

Begin with `responder.py`. `request.py` has the messages of one request, and finds its reply. `message.py` and
`delivery.py` have their states. `acceptor.py`, `counts.py` and `open_writes.py` serve only that `keep`.
"""
