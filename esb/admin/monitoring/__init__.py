"""The state and the figures of a bus: status, traffic, data quality, log and metrics.

Read `status.py` first, then `health.py` (the problems) and `incidents.py` (whether a person is needed).
"""
