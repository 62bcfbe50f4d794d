"""Contracts: named, versioned schemas in the folder `contracts/` that messages are checked against.

Begin with `folder.py`, which loads a contract by its name, and `contract.py`, which has the common interface. There is
one checker for each language: `json_checker.py`, `xsd_checker.py`, `field_checker.py`.
"""
