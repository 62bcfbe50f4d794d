"""Replays: plans stored messages again, and sends the result at a rate."""
