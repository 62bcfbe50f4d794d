"""The logins of `[auth.NAME]`, for requests to other systems and for callers of our own endpoints.

Begin with `auths.py`, which has a class for each kind. `oauth2.py` gets OAuth tokens, with the help of `assertions.py`
and `consent.py`. `login_call.py` gets a session by a login request. `secret_texts.py` puts secrets into requests, and
hides them in responses.
"""
