"""Deduplication: recognises repeated messages by their idempotency keys and source message ids.

The keys are read and written in the transaction of the message that they protect, so that a repeat is never accepted
twice. Read in this order:

1. `registration.py` decides whether an accepted message is new. `handovers.py` does so between routes.
2. `ledger.py` has the table of keys, and `source_ids.py` the two forms of a source message id in it.
3. `body_comparison.py` tells a repeat from a conflict.
4. `pending_edits.py` ends or removes such a message before it is inserted.
"""
