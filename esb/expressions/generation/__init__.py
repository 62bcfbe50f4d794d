"""Generates the Python function of a checked expression. Begin with `codegen.py`; each other module has one
construct."""
