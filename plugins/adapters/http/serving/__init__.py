"""The server behind the sources `http` and `soap`. A request passes `server.py`, `listener.py`, `router.py` and
`route_handler.py`."""
