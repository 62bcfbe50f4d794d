"""Reads the sections that name a table: lookups, decisions, cases and holidays. Begin with `csv_file.py`."""
