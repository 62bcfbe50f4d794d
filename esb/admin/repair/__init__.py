"""Compares stored deliveries with what the running configuration would send, for all commands that repair.

Begin with `comparison.py`, whose function `compare` has no effects. Then read `families.py` (the stored side),
`pairing.py` (the planned side) and `repairs.py` (the resulting changes). A command that repairs consists of a
selection, a row in `commands.py`, and its wording.
"""
