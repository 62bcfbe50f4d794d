"""Operates sources, targets, topics, nodes and backups."""
