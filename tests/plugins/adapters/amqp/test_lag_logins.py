"""The questions for the lag of many queues share a connection."""

import asyncio
from unittest.mock import patch
from uuid import uuid4

from esb_plugins.adapters.amqp.client import Client
from esb_plugins.adapters.amqp.connection import open_client
from esb_plugins.adapters.amqp.source import SOURCE, AmqpSource
from pamqp import commands
from support.plugin_context import FakeServices, make_context

from esb import Lag, Unavailable


async def test_queues_share_one_login_and_a_missing_queue_fails_alone(broker, tmp_path):
    context = make_context(FakeServices(folder=tmp_path))
    present = AmqpSource(url=f"amqp://127.0.0.1:{broker.port}/", queue=uuid4().hex)
    missing = AmqpSource(url=present.url, queue=uuid4().hex)
    async with open_client(present, context) as client:
        await client.call(commands.Queue.Declare(queue=present.queue, durable=True), commands.Queue.DeclareOk)
    with patch.object(Client, "open", autospec=True, side_effect=Client.open) as logins:
        questions = [SOURCE.lag(options, context) for options in (present, present, missing, present, present)]
        lags = await asyncio.gather(*questions, return_exceptions=True)
    assert isinstance(lags.pop(2), Unavailable)
    assert lags == [Lag(messages=0)] * 4
    assert [call.args[0].ended.done() for call in logins.call_args_list] == [True, True]
