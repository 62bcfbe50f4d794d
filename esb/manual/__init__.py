"""Reads the manual as data, and searches it for `esb docs`, the page's Help and the site.

Begin with `index.py`, which builds the index from `sections.py` and `stems.py`. Then read the ranking in `search.py`.
`upgrade_notes.py` selects the rows of the upgrade page for a configuration.
"""
