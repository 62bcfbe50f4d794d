"""Tools that work on a loaded configuration: compare, explain, draw, document. Most of them belong to one command.

Begin with `diff.py`, which compares two configurations for `esb plan`; `describe.py` puts their parts into words.

`systems.py` finds the systems that the routes connect, for the page Flow, `esb graph` and `esb catalog`.
"""
