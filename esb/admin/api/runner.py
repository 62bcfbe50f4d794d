"""The HTTP server of the admin API and the page."""

import logging
from typing import Final

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

MAX_HEADER_BYTES: Final = 65_536
"""For each line. A token may have 200 groups, and a browser sends the cookies of all applications of its domain."""

_log = logging.getLogger("esb.admin.server")


def _without_request(record: logging.LogRecord) -> bool:
    """A log filter that keeps the content of an unreadable request out of the log.

    The error for an unreadable request quotes its header, which may be a token.
    """
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, HttpProcessingError):
        record.msg = "a request was not readable: %s"
        record.args = (type(error).__name__,)
        record.exc_info = None
        record.levelno, record.levelname = min(record.levelno, logging.WARNING), "WARNING"
    return True


_log.addFilter(_without_request)


def create_runner(application: web.Application) -> web.AppRunner:
    return web.AppRunner(
        application,
        access_log=None,
        shutdown_timeout=1.0,
        logger=_log,
        max_line_size=MAX_HEADER_BYTES,
        max_field_size=MAX_HEADER_BYTES,
    )
