"""Renamed routes and targets: the key `was`, and the configuration with their stored names.

After a rename, the engine keeps using the first name (`binding.py`). To show the name of a route or target, use
`config.names.shown`. `config.written` has the names as they are in the files.
"""
