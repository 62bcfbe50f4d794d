"""Limits, quotas and versions for the callers of a source."""
