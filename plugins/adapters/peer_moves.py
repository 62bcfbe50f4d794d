"""Tells the stand-in servers of `esb plugin check` how and when to answer a message. Such an answer is a move."""

from esb import Move, Script


async def next_move(script: Script, message: bytes) -> Move:
    """Records a message that has arrived at a stand-in server, and returns the answer that the script gives it.

    For "late" it waits until the target has given up, and then returns "yes".
    """
    move = script.receive(message)
    if move == "late":
        await script.overdue.wait()
    return "yes" if move == "late" else move
