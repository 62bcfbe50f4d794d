"""Counters, and the acknowledgements that sent documents wait for. One store of a bus owns all of them.

Begin with `requests.py`, which has everything that other workers and nodes ask of the owner.
"""
