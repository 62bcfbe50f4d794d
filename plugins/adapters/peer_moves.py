"""The timing of a move, which the peers of several targets share."""

from __future__ import annotations

from esb import Move, Script


async def next_move(script: Script, message: bytes) -> Move:
    """Records a message that has arrived, and returns its move. "late" is a "yes" after the target has given up."""
    move = script.receive(message)
    if move == "late":
        await script.overdue.wait()
    return "yes" if move == "late" else move
