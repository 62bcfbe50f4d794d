"""One module for each section or key of `routes.toml`: it reads the raw values and reports their errors.

Begin in `routes.py`. `files/` reads and merges the files, and `parse_context.py` has what the readers share.
"""
