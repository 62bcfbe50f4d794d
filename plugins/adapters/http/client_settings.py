"""Makes the settings of a client from the options of a component."""

from functools import partial

from esb_plugins.adapters.http.client import ClientSettings
from esb_plugins.adapters.http.polling.poll_options import HttpPoll
from esb_plugins.adapters.http.target_options import HttpTarget

from esb import Context


def read_settings(options: HttpTarget | HttpPoll, context: Context) -> ClientSettings:
    """Returns the settings for certificates and proxy, which the target and the source `poll` both have."""
    files = (options.ca, options.cert, options.key)
    ca, cert, key = (None if path is None else str(context.folder / path) for path in files)
    login = None if options.proxy_login is None else partial(context.secret, options.proxy_login)
    return ClientSettings(
        ca=ca, cert=cert, key=key, proxy=options.proxy, proxy_login=login, close_notify=options.close_notify
    )
