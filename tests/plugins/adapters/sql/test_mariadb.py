"""The errors of the driver for MariaDB."""

from unittest import mock

import pytest
from esb_plugins.adapters.sql.address import parse_address
from esb_plugins.adapters.sql.drivers.mariadb import connect_mariadb
from support.plugin_context import FakeServices, make_context

from esb import Unavailable


async def test_a_connection_that_is_reset_at_once_is_an_outage() -> None:
    """The driver fails like this if the reset comes before it has set the options of its socket."""
    connect = mock.AsyncMock(side_effect=RuntimeError("Transport does not expose socket instance"))
    with mock.patch("asyncmy.Connection", return_value=mock.Mock(connect=connect)), pytest.raises(Unavailable):
        await connect_mariadb(
            parse_address("mariadb://esb@127.0.0.1:1/shop"), lambda: None, None, make_context(FakeServices())
        )
