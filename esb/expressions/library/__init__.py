"""The functions that an expression can call. Begin with `functions.py`; each other module has the functions of one
subject."""
