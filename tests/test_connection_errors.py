"""A delivery error names the cause when a connection cannot be opened."""

import errno
import socket
import ssl

import pytest
from esb_plugins.adapters.amqp.connection import translate_setup_errors
from support.plugin_context import FakeServices, make_context

from esb import Unavailable

ERRORS = {
    "connection refused": ConnectionRefusedError(errno.ECONNREFUSED, "Connect call failed ('127.0.0.1', 5672)"),
    "Name or service not known": socket.gaierror(socket.EAI_NONAME, "Name or service not known"),
    "certificate verify failed": ssl.SSLCertVerificationError(1, "certificate verify failed"),
    "Multiple exceptions: one, another": OSError("Multiple exceptions: one, another"),
}


@pytest.mark.parametrize("reason", ERRORS)
async def test_an_amqp_adapter_says_why_it_cannot_connect(reason: str) -> None:
    with pytest.raises(Unavailable, match=f"^amqp://broker: {reason}$"):
        async with translate_setup_errors("amqp://broker", make_context(FakeServices())):
            raise ERRORS[reason]
