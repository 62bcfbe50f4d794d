"""CSV and other rows with a header: for the codecs, and for the tables of the configuration.

Begin with `csv_reader.py`. `header_rule.py` finds the header, and `known_header.py` checks it.
"""
