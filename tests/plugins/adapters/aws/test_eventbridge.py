"""The source and the target `eventbridge` against a scripted service."""

import json
from typing import Any

import pytest
from esb_plugins.adapters.aws.components import EVENTBRIDGE_TARGET
from esb_plugins.adapters.aws.eventbridge_source import to_incoming
from support.aws_peers import delivery, error_answer, opened, scripted

from esb import MaybeSent, Receipt, Rejected, Throttled, Unauthorized, Unavailable

OPTIONS = {"bus": "shop", "source": "org.example", "detail_type": "{body.type}"}
TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


async def results_of(batch: list[Any], **handlers: Any) -> tuple[list[Any], list[Any]]:
    """The results of the deliveries, and the entries of each request."""
    async with scripted(**handlers) as peer, opened(EVENTBRIDGE_TARGET, peer.endpoint, **OPTIONS) as target:
        return await target.deliver_many(batch), [request["Entries"] for request in peer.calls("PutEvents")]


@pytest.mark.slow
async def test_each_entry_gets_its_own_result_although_the_request_succeeds() -> None:
    codes = ("InternalFailure", "ThrottlingException", "MalformedDetail", "NotAuthorizedForSourceException")
    answer = {"FailedEntryCount": 4, "Entries": [{"EventId": "e"}, *({"ErrorCode": code} for code in codes), {}]}
    results, _ = await results_of([delivery() for _ in range(6)], PutEvents=lambda request: answer)
    kinds = (Receipt, Unavailable, Throttled, Rejected, Unauthorized, MaybeSent)
    assert list(map(isinstance, results, kinds)) == [True] * 6


@pytest.mark.parametrize("answer", [{"Entries": []}, {"FailedEntryCount": 1, "Entries": [{"EventId": "e"}]}])
async def test_results_that_do_not_fit_the_entries_confirm_nothing(answer: dict[str, Any]) -> None:
    [result], _ = await results_of([delivery()], PutEvents=lambda request: answer)
    assert isinstance(result, MaybeSent)


async def test_no_event_is_sent_to_a_bus_that_does_not_exist() -> None:
    [result], sent = await results_of(
        [delivery()], DescribeEventBus=lambda _: error_answer("ResourceNotFoundException")
    )
    assert (result.code, sent) == ("D960", [])


async def test_batches_are_cut_by_count_and_by_bytes() -> None:
    large = json.dumps({"text": "x" * 400_000}).encode()
    _, sent = await results_of([*(delivery() for _ in range(11)), *(delivery(large) for _ in range(3))])
    assert list(map(len, sent)) == [10, 3, 1]


async def test_an_event_that_aws_would_refuse_or_drop_is_a_dead_letter_and_is_not_sent() -> None:
    batch = [
        *map(delivery, (b"[1]", b"<a/>", b'{"a":NaN}', b'{"a":"\xfc"}', b'{"a":9223372036854775808}')),
        delivery(b'{"a":' * 1001 + b"1" + b"}" * 1001),
        delivery(json.dumps({"text": "x" * 2_000_000}).encode()),
        *(delivery(values={"detail_type": text}) for text in ("", "x" * 129)),
        delivery(values={"source": "aws.s3"}),
    ]
    results, sent = await results_of(batch)
    assert ([(type(result), result.code) for result in results], sent) == ([(Rejected, "D961")] * len(batch), [])


async def test_the_delivery_id_the_hops_and_the_trace_context_pass_through_an_event() -> None:
    detail = '{"price": 1.10, "name": "Müller"}'
    _, [[entry]] = await results_of([delivery(detail.encode(), trace_headers={"traceparent": TRACEPARENT})])

    def received(event_id: str, replay: str = "") -> Any:
        event = {"id": event_id, "source": "s", "detail-type": "t", "resources": entry["Resources"]}
        body = f'{json.dumps(event | {"replay-name": replay})[:-1]},"detail":{entry["Detail"]}}}'
        return to_incoming(
            "q", {"MessageId": "m", "Body": body, "Attributes": {"AWSTraceHeader": entry["TraceHeader"]}}
        )

    assert (received("1").body, received("1").headers) == (
        detail.encode(),
        {"esb-hops": "1", "traceparent": TRACEPARENT},
    )
    assert received("1").source_id == received("2").source_id != received("1", "again").source_id


def test_events_of_another_type_or_source_are_no_repeats_although_they_have_copied_the_resources() -> None:
    def source_id(source: str, kind: str) -> str | None:
        event = {"id": source + kind, "source": source, "detail-type": kind, "resources": ["esb:delivery:d1"]}
        return to_incoming("q", {"MessageId": "m", "Body": json.dumps(event | {"detail": {}})}).source_id

    assert len({source_id("shop", "created"), source_id("shop", "paid"), source_id("erp", "created")}) == 3


def test_a_message_that_is_no_event_is_invalid_and_keeps_its_body() -> None:
    incoming = to_incoming("q", {"MessageId": "m", "Body": '{"id": "1"}'})
    assert (incoming.problem.code, incoming.body) == ("M960", b'{"id": "1"}')
