"""Users, their rights, and the values that are hidden from them. Begin with `rights.py`."""
