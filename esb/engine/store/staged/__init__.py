"""The transactions and queries of staged work."""
