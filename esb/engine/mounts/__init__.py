"""Notices folders that were on a mounted share, and no longer are. Begin with guard.py."""
