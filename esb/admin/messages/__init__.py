"""Finds, explains and sends messages."""
