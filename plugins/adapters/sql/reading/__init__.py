"""The ways in which the source reads a table: `marked_rows.py`, `growing_column.py` and `export.py`."""
