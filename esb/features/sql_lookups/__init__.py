"""Lookups whose rows come from a database."""
