"""Single values: their types, their spellings, and how they are compared and written.

Begin with `typed_values.py`, then read `readings.py` and `value_rules.py`.
"""
