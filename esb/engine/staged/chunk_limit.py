"""The largest number of parts that a split commits at once.

It has its own module because commands print the number, and must not import the engine for it.
"""

MAX_CHUNK_PARTS = 500
"""Parts of one commit."""
