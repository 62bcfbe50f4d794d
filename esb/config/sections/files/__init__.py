"""Reads the files of a configuration, and merges them into one set of raw values. Begin with `config_files.py`."""
