"""The server behind the sources `http` and `soap`.

Read the way of a request in this order:

1. `server.py`: accepts the connection, and limits the size and the time of the head.
2. `listener.py`: serves one port for many routes, and finds the route by `router.py`.
3. `route_handler.py`: makes a message of the request, and gives it to the bus. It checks the caller by `login.py` and
   the headers by `request.py`, and reads the body by `body.py`.
4. `acknowledgement.py`: answers when the message is stored. `problems.py` answers a refusal.

`event_ids.py` recognises a webhook that is sent again, and `openapi_document.py` describes the routes to their callers.
"""
