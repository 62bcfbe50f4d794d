"""Replies of the source `stomp` to a real ActiveMQ Classic whose reply queue blocks its senders."""

from uuid import uuid4

import pytest
from esb_plugins.adapters.stomp import SOURCE
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.stomp_peers import other_client
from support.waiting import until

from esb import Accepted, Reply

pytestmark = pytest.mark.timeout(600)


async def test_a_blocked_reply_waits_with_its_connections_and_arrives_once(activemq):
    queue, services = f"q{uuid4().hex}", FakeServices()
    answers, replies = f"/queue/small.{queue}", [b"%d" % number * 1500 for number in range(5)]
    accept = FakeAccept([Accepted(id="a", reply=Reply(body=body)) for body in replies])
    options = options_of(SOURCE, url=activemq.url, queue=queue)
    context = make_context(services, reply="from:erp", timeout=1.0)
    async with other_client(activemq.port) as other:
        for _ in replies:
            await other.send(f"/queue/{queue}", b"request", reply_to=answers)
        async with SOURCE.open(options, context) as source, running(source, accept):
            await until(lambda: services.healths[-1][1] != "up")
            assert "a reply waits" in services.healths[-1][2]
            await other.subscribe(answers)
            await until(lambda: len(other.messages) >= len(replies) and services.healths[-1][1] == "up")
    assert [message.body for message in other.messages] == replies
    assert [taken.incoming.about["redelivered"] for taken in accept.taken] == [False] * len(replies)
