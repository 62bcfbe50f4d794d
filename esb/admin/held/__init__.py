"""Dead, parked and quarantined items, and their replay. Begin with `dead_letter_commands.py`."""
