"""Opens a `Service`. The library is imported with the first one."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from esb_plugins.adapters.aws.options import AwsOptions, Place
from esb_plugins.adapters.aws.service import Service
lazy from esb_plugins.adapters.aws import client

from esb import Context


@asynccontextmanager
async def open_service(place: Place, options: AwsOptions, context: Context) -> AsyncIterator[Service]:
    """Opens the client for an AWS service, without connecting yet.

    Raises Unavailable when the files of `tls` cannot be used.
    """
    opening = await context.thread(_prepare, place, options, context)  # import and models would block the event loop
    async with opening as service:
        yield service


def _prepare(place: Place, options: AwsOptions, context: Context) -> AbstractAsyncContextManager[Service]:
    return client.open_client(client.new_session(place, options, context), place, options, context)
