"""A record counts as delivered only when all replicas in sync have it."""

import pytest
from esb_plugins.adapters.kafka import peers
from support.durable_targets import assert_awaits_confirmation, deliver_in_each_way
from support.waiting import record_calls

pytestmark = pytest.mark.slow


async def test_the_target_kafka_waits_for_the_report_of_the_broker(tmp_path):
    await assert_awaits_confirmation("kafka", tmp_path)


async def test_the_target_kafka_asks_for_all_replicas_as_an_idempotent_producer(tmp_path):
    with record_calls(peers._Broker, "_produce") as produced, record_calls(peers._Broker, "_answer") as others:
        await deliver_in_each_way("kafka", tmp_path)
    assert {acks_of(request) for _, request in produced.begun} == {-1}
    assert peers.PRODUCER_ID in [key for _, key, *_ in others.begun]


def acks_of(request):
    request.seek(8)
    request.text()  # the client's id
    request.text()  # the transaction's id
    return request.number(2)
