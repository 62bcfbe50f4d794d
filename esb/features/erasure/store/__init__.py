"""The data of one person, named by a business key: finding it, erasing it, and legal holds.

Begin with `family.py`, which decides what belongs to a subject; `erasure.py` removes it.
"""
