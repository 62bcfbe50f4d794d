"""The way from a listener on any node to the home of its route. Begin with `inboxes.py`."""
