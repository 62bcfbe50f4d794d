"""The commands that show the state of a bus and the history of its messages. Begin with `status.py`."""
