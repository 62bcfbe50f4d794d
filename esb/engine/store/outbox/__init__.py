"""The outbox: all transactions and queries of the running bus.

Begin with `lifecycle.py`: how messages come in and how deliveries are settled. `rows.py` builds the rows,
`transaction.py` writes them.
"""
