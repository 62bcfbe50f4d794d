"""The parts of a declaration (`../component.py`), by which the bus knows a component before it is opened.

Each module stands alone. Begin with `effects.py` for a step, and with `remote.py` for a source or a target.
"""
