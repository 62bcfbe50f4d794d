"""The most parts that a split makes in one turn. Commands name the number, and must not import the engine for it."""

from __future__ import annotations

MAX_CHUNK_PARTS = 500
"""Parts of one commit."""
