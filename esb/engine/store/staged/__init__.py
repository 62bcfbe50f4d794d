"""The transactions and queries of staged work.

Read and change the `headers`, `source` and `table_hash` of a stored message through `inherited.py`, because a part
stores only a mark where its parent has the same value.
"""
