"""Delivery: brings committed deliveries to their targets, with retries, pauses and rate limits. Begin with
`lane_factory.py`, which shows the parts of a lane, then read `lane.py`."""
