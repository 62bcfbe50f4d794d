"""The source `http` (a server), the source `poll` (asks an API at an interval), and the target `http`.

For the source `http` read `options.py`, `source.py` and then `serving/`. For the source `poll` read `polling/`.

Read the target in this order:

1. `target_options.py`: the options and their check.
2. `target.py`: opens the target, and declares it to the bus. `caller.py` builds the request for a delivery.
3. `client.py`: sends the request on a pooled connection (`connection.py`), with `client_settings.py`.
4. `outcome.py`: turns the response into a receipt or an error, with `rate_limits.py`.

The other modules have one topic each:

- URLs and redirects: `address.py`, `call_url.py`, `redirects.py`.
- A server keeps a session: `session.py`, `cookies.py`, `login_session.py`, `ntlm.py`.
- A body is uploaded as a file, or gets secrets: `upload.py`, `body_secrets.py`.
- Headers or whole requests are passed on: `passing.py`, `passed_request.py`, `passed_response.py`.
- A response has several pages: `paging.py`, `page_requests.py`.
- A source sends requests: `source_client.py`.
- `esb plugin check` needs a client and a server: `peers.py`.

Each hook imports its own side, because many configurations use only one.
"""

from collections.abc import Iterable
from typing import Any

lazy from esb_plugins.adapters.http.polling.poll import POLL
lazy from esb_plugins.adapters.http.source import SOURCE
lazy from esb_plugins.adapters.http.target import TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE, POLL]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
