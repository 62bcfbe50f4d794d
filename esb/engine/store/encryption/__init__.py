"""Encryption of the store's rows (`[bus] encrypt`).

`columns.py` names what is sealed. The connection seals what a statement writes into these columns and opens what a
query returns (`sealing.py`), so that other modules work with plain values. Only SQL that compares a sealed column must
say so (`statements.py`). A start with a new key seals with it at once (`resealing.py`). The other rows keep their
keys, and the store needs these, until a feature has converted them.
"""
