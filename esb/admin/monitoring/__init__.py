"""The state and the figures of a bus: status, traffic, data quality, log and metrics."""
