"""The commands that list, correct and release held items. Begin with `dead_letters.py`."""
