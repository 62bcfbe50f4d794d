"""The servers of the admin API, and the requests that they pass on to workers and nodes. Begin with `http_api.py`."""
