"""Watches the messages of a running route for names and lists that have gone. Begin with `absence_watch.py`."""
