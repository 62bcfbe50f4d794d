"""The rows of a lookup with `templates`. Each row fills a template, which makes a connection, a target and a route.

`reader.py` reads the rows, and `expansion.py` makes their sections. An editor of the table must not gain more than the
template gives: `cell_rules.py` keeps each cell a plain value, and `row_secrets.py` keeps each secret with its server.
"""
