"""One module for each section or key of `routes.toml`: it reads the raw values and reports their errors.

Begin in `routes.py`. `config_files.py` reads and merges the files, and `parse_context.py` has what the readers
share.
"""
