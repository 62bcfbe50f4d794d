"""Shows and changes the tables of the running configuration. Begin with `requests.py` and `responses.py`."""
