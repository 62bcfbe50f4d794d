"""The source and the target `sqs` against a scripted queue, which can do what moto does not."""

import asyncio
import json
import logging
import ssl
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
from aiohttp import web
from esb_plugins.adapters.aws.components import SQS_SOURCE, SQS_TARGET
from esb_plugins.adapters.aws.peers import PeerResponse
from esb_plugins.adapters.aws.service import answered_error
from esb_plugins.adapters.aws.sqs_queue import queue_place
from esb_plugins.adapters.aws.sqs_source import to_incoming
from msgspec.structs import replace
from support.aws_peers import KEYS, all_successful, configured, delivery, error_answer, new_services, opened, scripted
from support.certificates import Authority
from support.plugin_context import FakeAccept, options_of, running
from support.ports import free_port
from support.waiting import hang, until

from esb import Busy, ContentType, MaybeSent, OptionError, Receipt, Rejected, Throttled, Unauthorized, Unavailable

FIFO = {"queue": "orders.fifo", "group": "{body.customer}"}


def bodies_of(request: Any) -> list[str]:
    return [entry["MessageBody"] for entry in request["Entries"]]


def failing(codes: dict[str, str], field: str = "MessageBody") -> Any:
    """A handler that fails the entries whose `field` is in `codes`, and names the results in another order."""

    def handle(request: Any) -> dict[str, Any]:
        entries = request["Entries"][::-1]
        failed = [{"Id": entry["Id"], "Code": codes[entry[field]]} for entry in entries if entry[field] in codes]
        return all_successful({"Entries": [item for item in entries if item[field] not in codes]}) | {"Failed": failed}

    return handle


def receiving(*answers: list[dict[str, Any]]) -> Any:
    """A handler that returns these messages, and then waits."""
    left = list(answers)
    return lambda request: {"Messages": left.pop(0)} if left else hang()


def message(number: int, handle: str = "", **fields: Any) -> dict[str, Any]:
    return {"MessageId": f"m{number}", "ReceiptHandle": handle or f"h{number}", "Body": f"b{number}", **fields}


def handles(requests: list[Any]) -> list[str]:
    return [entry["ReceiptHandle"] for request in requests for entry in request["Entries"]]


async def test_batches_are_cut_by_count_and_by_bytes() -> None:
    async with scripted() as peer, opened(SQS_TARGET, peer.endpoint, queue="orders") as target:
        results = await target.deliver_many([delivery() for _ in range(23)])
        results += await target.deliver_many([delivery(b"x" * 349_500) for _ in range(3)])  # too large by attributes
    assert [len(request["Entries"]) for request in peer.calls("SendMessageBatch")] == [10, 10, 3, 2, 1]
    assert all(isinstance(result, Receipt) for result in results)


async def test_each_entry_gets_its_own_result() -> None:
    codes = {"b": "InvalidMessageContents", "c": "InternalError", "d": "ThrottlingException"}
    async with (
        scripted(SendMessageBatch=failing(codes)) as peer,
        opened(SQS_TARGET, peer.endpoint, queue="orders") as target,
    ):
        results = await target.deliver_many([delivery(body) for body in (b"a", b"b", b"c", b"d", b"e")])
    assert list(map(isinstance, results, (Receipt, Rejected, Unavailable, Throttled, Receipt))) == [True] * 5


@pytest.mark.parametrize(
    "refusal", [error_answer("BatchRequestTooLong"), PeerResponse(413, b"HTTP content is too long")]
)
async def test_a_batch_that_is_too_long_for_this_queue_makes_only_its_cause_a_dead_letter(
    refusal: PeerResponse,
) -> None:
    async with (
        scripted(SendMessageBatch=lambda sent: refusal if "large" in bodies_of(sent) else all_successful(sent)) as peer,
        opened(SQS_TARGET, peer.endpoint, queue="orders") as target,
    ):
        results = await target.deliver_many([delivery(body) for body in (b"a", b"large", b"c")])
    assert [type(result) for result in results] == [Receipt, Rejected, Receipt]


async def test_a_message_that_sqs_would_refuse_is_a_dead_letter_and_is_not_sent() -> None:
    refused = {
        "U+000B": delivery(b"\x0bMSH|\x1c\r"),
        "U+FFFF": delivery("\uffff".encode()),
        "not UTF-8": delivery(b"M\xfcller"),
        "empty": delivery(b""),
        "1048577 bytes": delivery(b"x" * 1_048_577),
        "AWS takes 1048576": delivery(b"x" * 1_048_570),
        'header "x-note"': delivery(values={"headers.x-note": "\x01"}),
        "group must have": delivery(values={"group": "Müller"}),
    }
    options = {"queue": "orders", "headers": {"x-note": "n"}, "group": "g"}
    async with scripted() as peer, opened(SQS_TARGET, peer.endpoint, **options) as target:
        *errors, last = await target.deliver_many([*refused.values(), delivery("\t\r\n😀".encode())])
    for text, error in zip(refused, errors, strict=True):
        assert (type(error), error.code) == (Rejected, "D961")
        assert text in str(error)
    assert isinstance(last, Receipt)
    assert list(map(bodies_of, peer.calls("SendMessageBatch"))) == [["\t\r\n😀"]]


async def test_a_message_has_ten_attributes_at_most_and_none_without_a_value() -> None:
    headers = {f"h{number}": "v" for number in range(6)}
    trace = {"traceparent": "00-1-2-01", "tracestate": "a=b"}
    sent = delivery(values={"headers.h0": ""}, trace_headers=trace, media_type="text/xml", replayed=True)
    async with scripted() as peer, opened(SQS_TARGET, peer.endpoint, queue="orders", headers=headers) as target:
        await target.deliver(sent)
    [entry] = peer.calls("SendMessageBatch")[0]["Entries"]
    own = ["esb-delivery-id", "esb-hops", "esb-replay", "content-type", "traceparent"]
    assert list(entry["MessageAttributes"]) == [*list(headers)[1:], *own]
    assert entry["MessageAttributes"]["esb-delivery-id"]["StringValue"] == sent.id
    assert entry.keys() == {"Id", "MessageBody", "MessageAttributes"}


async def test_a_fifo_message_has_its_group_and_the_same_deduplication_id_in_each_attempt() -> None:
    short, long = delivery(values={"group": "a"}), delivery(id="ü" * 200, values={"group": "a"})
    async with scripted() as peer, opened(SQS_TARGET, peer.endpoint, **FIFO) as target:
        await target.deliver_many([short, long, long])
    first, second, third = (request["Entries"][0] for request in peer.calls("SendMessageBatch"))
    assert first["MessageGroupId"] == "a"
    assert first["MessageDeduplicationId"] != second["MessageDeduplicationId"]
    assert second["MessageDeduplicationId"] == third["MessageDeduplicationId"]
    assert len(second["MessageDeduplicationId"]) == 64


async def test_a_fifo_queue_is_not_told_to_drop_another_body_with_the_same_delivery_id() -> None:
    """A dead letter keeps its id when it is edited, and a `once` key that is used again gives the same id."""
    async with scripted() as peer, opened(SQS_TARGET, peer.endpoint, **FIFO) as target:
        await target.deliver_many([delivery(body, id="d1", values={"group": "a"}) for body in (b"1", b"1", b"2")])
    first, repeat, other = (sent["Entries"][0]["MessageDeduplicationId"] for sent in peer.calls("SendMessageBatch"))
    assert first == repeat != other


async def test_a_fifo_message_does_not_pass_a_failed_one_of_its_group() -> None:
    async with (
        scripted(SendMessageBatch=failing({"a1": "InternalError"})) as peer,
        opened(SQS_TARGET, peer.endpoint, **FIFO) as target,
    ):
        batch = [delivery(body.encode(), values={"group": body[0]}) for body in ("a1", "a2", "b1", "b2")]
        results = await target.deliver_many(batch)
    assert list(map(bodies_of, peer.calls("SendMessageBatch"))) == [["a1", "b1"], ["b2"]]
    assert [isinstance(result, Unavailable) for result in results] == [True, True, False, False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "kind", "code"),
    [
        (None, MaybeSent, "D453"),
        (PeerResponse(200, b"<html>a proxy</html>"), MaybeSent, "D450"),
        (error_answer("InternalError", 500), Unavailable, "D410"),
        (error_answer("RequestThrottled", 403), Throttled, "D420"),
        (error_answer("QueueDoesNotExist"), Unavailable, "D960"),
        (error_answer("SignatureDoesNotMatch", 403, "x-amz-security-token:hidden"), Unauthorized, "D430"),
    ],
)
async def test_a_failed_request_is_made_once_and_has_the_class_of_its_cause(answer: Any, kind: Any, code: str) -> None:
    async with (
        scripted(SendMessageBatch=lambda request: answer) as peer,
        opened(SQS_TARGET, peer.endpoint, queue="orders") as target,
    ):
        with pytest.raises(kind) as raised:
            await target.deliver(delivery())
    assert (raised.value.code, len(peer.calls("SendMessageBatch"))) == (code, 1)
    assert "hidden" not in str(raised.value)


async def test_only_the_entries_of_an_unanswered_request_have_an_unknown_outcome() -> None:
    async with (
        scripted(SendMessageBatch=lambda request: None) as peer,
        opened(SQS_TARGET, peer.endpoint, queue="orders") as target,
    ):
        results = await target.deliver_many([delivery() for _ in range(12)])
    assert [type(result) for result in results] == [MaybeSent] * 10 + [Unavailable] * 2


async def test_a_queue_that_cannot_be_reached_has_got_nothing() -> None:
    endpoint = f"http://127.0.0.1:{free_port()}"
    async with opened(SQS_TARGET, endpoint, queue=f"{endpoint}/1/orders") as target:
        with pytest.raises(Unavailable, match="connection refused"):
            await target.deliver(delivery())


async def test_the_keys_come_from_the_secrets_at_each_request_and_nothing_from_the_environment(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "config").write_text("not a configuration")
    caplog.set_level(logging.DEBUG)
    services = new_services()
    services.secrets["token"] = "the-token"
    for name, value in {
        "AWS_ACCESS_KEY_ID": "other", "AWS_SECRET_ACCESS_KEY": "other", "AWS_PROFILE": "missing",
        "AWS_CONFIG_FILE": str(tmp_path / "config"), "AWS_DEFAULT_REGION": "eu-west-3", "AWS_USE_FIPS_ENDPOINT": "true",
        "http_proxy": f"http://127.0.0.1:{free_port()}", "no_proxy": "",
    }.items():  # fmt: skip
        monkeypatch.setenv(name, value)
    async with (
        scripted() as peer,
        opened(SQS_TARGET, peer.endpoint, services, queue="orders", session_token="secret:token") as target,
    ):
        await target.deliver(delivery())
        services.secrets["access"] = "renewed"
        await target.deliver(delivery())
        del services.secrets["login"]
        with pytest.raises(Unauthorized) as raised:
            await target.deliver(delivery())
    first, second = (request.headers["authorization"] for request in peer.requests[1:])
    assert "Credential=test-only-access/" in first
    assert "/us-east-1/sqs/" in first
    assert "Credential=renewed/" in second
    assert (raised.value.code, peer.requests[1].headers["x-amz-security-token"]) == ("D432", "the-token")
    assert "the-token" not in caplog.text


@pytest.mark.slow
async def test_the_certificate_of_the_server_is_checked_and_ours_is_shown(tmp_path: Path) -> None:
    async def answer(request: web.BaseRequest) -> web.Response:
        return web.json_response(all_successful(json.loads(await request.read())))

    authority, port = Authority(tmp_path), free_port()
    ours, secure = authority.issue("esb"), authority.issue("server").server()
    secure.load_verify_locations(authority.cert)
    secure.verify_mode = ssl.CERT_REQUIRED
    endpoint, tls = f"https://127.0.0.1:{port}", {"cert": str(ours.cert), "key": str(ours.key)}
    await (runner := web.ServerRunner(web.Server(answer))).setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port, ssl_context=secure).start()
        async with opened(SQS_TARGET, endpoint, queue=f"{endpoint}/1/q", tls=tls) as target:
            with pytest.raises(Unavailable, match="is not trusted"):
                await target.deliver(delivery())
        async with opened(
            SQS_TARGET, endpoint, queue=f"{endpoint}/1/q", tls=tls | {"ca": str(authority.cert)}
        ) as target:
            assert (await target.deliver(delivery())).note == "message id-0"
    finally:
        await runner.cleanup()


async def test_requests_go_through_the_configured_proxy() -> None:
    endpoint = f"http://127.0.0.1:{free_port()}"
    async with scripted() as proxy, opened(SQS_TARGET, endpoint, queue="orders", proxy=proxy.endpoint) as target:
        await target.deliver(delivery())
    assert {request.target for request in proxy.requests} == {f"{endpoint}/"}


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"secret_key": None}, "the login is missing"),
        ({"metadata_service": "instance"}, "the keys have no effect"),
        ({"region": None}, "the region is missing"),
        ({"endpoint": "https://me:word@127.0.0.1"}, "without a login"),
        ({"endpoint": "http://127.0.0.1", "tls": {"ca": "ca.pem"}}, "not encrypted"),
        ({"queue": "arn:aws:sqs:eu-west-1:1:orders"}, "not the name or URL"),
        ({"queue": "orders.fifo"}, "needs a group"),
        ({"deduplication_id": "{body.id}"}, "only a FIFO queue"),
        ({**FIFO, "delay": "5s"}, "takes no delay"),
        ({"delay": "16m"}, "15m at most"),
        ({"headers": {f"h{number}": "v" for number in range(7)}}, "7 headers"),
        *(({"headers": {name: "v"}}, "no attribute") for name in ("aws.x", "a..b", ".a", "a b", "ü", "a" * 257)),
    ],
)
def test_options_that_cannot_work_are_refused_by_the_check(given: dict[str, Any], text: str) -> None:
    with pytest.raises(OptionError, match=text):
        SQS_TARGET.check(options_of(SQS_TARGET, **(KEYS | {"queue": "orders", "region": "eu-west-1"} | given)))


def test_the_metadata_service_replaces_the_keys_only_when_it_is_named() -> None:
    """Only the options are checked: nothing is opened."""
    SQS_TARGET.check(options_of(SQS_TARGET, queue="orders", region="eu-west-1", metadata_service="container"))
    with pytest.raises(OptionError, match="the login is missing"):
        SQS_TARGET.check(options_of(SQS_TARGET, queue="orders", region="eu-west-1"))


def test_the_url_of_a_queue_names_its_endpoint_and_region() -> None:
    url = "https://sqs.us-gov-west-1.amazonaws.com/1/orders"
    place = queue_place(url, options_of(SQS_SOURCE, queue=url))
    assert (place.region, place.endpoint) == ("us-gov-west-1", "https://sqs.us-gov-west-1.amazonaws.com")


async def test_a_message_is_deleted_after_it_is_stored_by_its_newest_handle_and_once() -> None:
    accept = FakeAccept()
    accept.hold = asyncio.Event()
    async with (
        scripted(ReceiveMessage=receiving([message(1)], [message(1, "newer")])) as peer,
        opened(SQS_SOURCE, peer.endpoint, queue="orders") as source,
        running(source, accept),
    ):
        await until(lambda: len(peer.calls("ReceiveMessage")) == 3)
        assert not peer.calls("DeleteMessageBatch")
        accept.hold.set()
        await until(lambda: peer.calls("DeleteMessageBatch"))
    assert (handles(peer.calls("DeleteMessageBatch")), len(accept.taken)) == (["newer"], 1)


async def test_a_message_that_waits_for_room_stays_invisible_and_is_released_at_a_stop() -> None:
    async with scripted(
        ReceiveMessage=receiving([message(1)]), GetQueueAttributes=lambda _: {"Attributes": {"VisibilityTimeout": "1"}}
    ) as peer:
        async with (
            opened(SQS_SOURCE, peer.endpoint, queue="orders") as source,
            running(source, FakeAccept([Busy("full")] * 200)),
        ):
            await until(lambda: len(peer.calls("ChangeMessageVisibilityBatch")) >= 2)
        *extended, last = (call["Entries"][0] for call in peer.calls("ChangeMessageVisibilityBatch"))
    assert ({entry["VisibilityTimeout"] for entry in extended}, last["VisibilityTimeout"]) == ({1}, 0)
    assert not peer.calls("DeleteMessageBatch")


async def test_nothing_more_is_received_while_the_route_has_no_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.adapters.aws.sqs_leases.RETRY_DELAY_S", 0.01)
    services, accept, full_after = new_services(), FakeAccept(), [1]
    async with scripted(ReceiveMessage=receiving([message(1)], [message(2)])) as peer:
        options, context = configured(SQS_SOURCE, peer.endpoint, services, queue="orders")
        context = replace(context, lack_of_room=lambda: "full" * (len(peer.calls("ReceiveMessage")) in full_after))
        async with SQS_SOURCE.open(options, context) as source, running(source, accept):
            await until(lambda: "until there is room: full" in services.healths[-1][2])
            assert len(peer.calls("ReceiveMessage")) == 1
            full_after.clear()
            await until(lambda: len(accept.taken) == 2 and services.healths[-1][1] == "up")


async def test_returned_messages_are_stored_although_a_request_beside_theirs_has_failed() -> None:
    returned = message(10, Attributes={"ApproximateReceiveCount": "2"})
    answers = [{"Messages": list(map(message, range(10)))}, {"Messages": [returned]}, *[error_answer("Down", 500)] * 3]
    async with (
        scripted(ReceiveMessage=lambda request: answers.pop(0) if answers else hang()) as peer,
        opened(SQS_SOURCE, peer.endpoint, queue="orders") as source,
        running(source, accept := FakeAccept()),
    ):
        await until(lambda: "h10" in handles(peer.calls("DeleteMessageBatch")))
    assert [taken.incoming.urgent for taken in accept.taken] == [False] * 10 + [True]


async def test_a_failed_entry_of_a_deletion_is_tried_again_and_then_reported(caplog: pytest.LogCaptureFixture) -> None:
    services = new_services()
    deleting = failing({"h2": "ReceiptHandleIsInvalid", "h3": "InternalError"}, "ReceiptHandle")
    async with (
        scripted(ReceiveMessage=receiving([message(1), message(2)]), DeleteMessageBatch=deleting) as peer,
        opened(SQS_SOURCE, peer.endpoint, services, queue="orders") as source,
    ):
        async with running(source, FakeAccept()):
            await until(lambda: "1 stored messages will come again" in caplog.text)
        peer.handlers["ReceiveMessage"] = receiving([message(3)])
        async with running(source, FakeAccept()):
            await until(lambda: any("cannot be deleted" in reason for _, _, reason in services.healths))
    assert handles(peer.calls("DeleteMessageBatch")) == ["h1", "h2", "h2", "h3", "h3"]


def test_messages_that_a_system_has_made_of_one_delivery_are_told_apart_by_their_attributes() -> None:
    def source_id(number: int, **texts: str) -> str | None:
        attributes = {name: {"StringValue": text} for name, text in (texts | {"esb-delivery-id": "d1"}).items()}
        return to_incoming("q", message(number, Body="same", MessageAttributes=attributes)).source_id

    assert source_id(1, state="taken") == source_id(2, state="taken", traceparent="t") != source_id(3, state="done")


async def test_attributes_of_any_type_stop_nothing() -> None:
    attributes = {
        "X-Count": {"DataType": "Number", "StringValue": "007"},
        "raw": {"DataType": "Binary", "BinaryValue": "/wA="},
        "note": {"DataType": "String", "StringValue": "two\nlines"},
        "Content-Type": {"DataType": "String", "StringValue": "text/xml"},
    }
    accept = FakeAccept()
    async with (
        scripted(ReceiveMessage=receiving([message(1, MessageAttributes=attributes)])) as peer,
        opened(SQS_SOURCE, peer.endpoint, queue="orders") as source,
        running(source, accept),
    ):
        incoming = (await until(lambda: accept.taken))[0].incoming
    assert incoming.headers == {"x-count": "007", "raw": "/wA=", "content-type": "text/xml"}
    assert (incoming.media_type, incoming.about["attributes"]["note"]) == ("text/xml", "two\nlines")


def test_the_error_of_a_service_has_its_cause_behind_a_long_address() -> None:
    where = "https://sqs.eu-central-1.example.org/123456789012/orders"
    error = answered_error(where, "AccessDenied", "no right to\nsend", 403)
    assert str(error) == f"{where} answered AccessDenied: no right to\\nsend"


@pytest.mark.parametrize("encoding", ["ISO-8859-1", "utf-16"])
def test_a_body_is_utf_8_whatever_its_xml_declaration_says(encoding: str) -> None:
    incoming = to_incoming("q", message(1, Body=f'<?xml version="1.0" encoding="{encoding}"?><a>Müller</a>'))
    assert ElementTree.fromstring(ContentType.parse(incoming.media_type).to_utf_8(incoming.body)).text == "Müller"
    assert to_incoming("q", message(1, Body="Müller")).media_type == ""


@pytest.mark.parametrize(("take_pointers", "codes"), [(False, ["M590", "M590", None]), (True, [None] * 3)])
async def test_a_pointer_of_the_extended_client_is_not_taken_for_its_content(take_pointers: bool, codes: Any) -> None:
    pointer = '["software.amazon.payloadoffloading.PayloadS3Pointer",{"s3BucketName":"b","s3Key":"k"}]'
    size = {"SQSLargePayloadSize": {"DataType": "Number", "StringValue": "300000"}}
    accept, messages = FakeAccept(), [message(1, Body=pointer), message(2, MessageAttributes=size), message(3)]
    async with (
        scripted(ReceiveMessage=receiving(messages)) as queue,
        opened(SQS_SOURCE, queue.endpoint, queue="orders", take_pointers=take_pointers) as source,
        running(source, accept),
    ):
        await until(lambda: len(accept.taken) == 3)
    assert [getattr(taken.incoming.problem, "code", None) for taken in accept.taken] == codes


@pytest.mark.parametrize("body", [b"<html>Back soon</html>", b"Back soon", b'{"error": "maintenance"}'])
async def test_another_document_is_not_taken_for_an_empty_queue(body: bytes) -> None:
    services = new_services()
    async with (
        scripted(ReceiveMessage=lambda request: PeerResponse(200, body)) as peer,
        opened(SQS_SOURCE, peer.endpoint, services, queue="orders") as source,
        running(source, FakeAccept()),
    ):
        await until(
            lambda: any(state == "down" for _, state, _ in services.healths) or peer.calls("ReceiveMessage")[3:]
        )
    assert any("no list of messages" in reason for _, _, reason in services.healths)


@pytest.mark.parametrize(("receipts", "is_problem"), [(2, False), (6, True)])
async def test_a_queue_that_confirms_deletions_and_keeps_the_message_is_a_problem(
    receipts: int, is_problem: bool
) -> None:
    async def receive(request: Any) -> dict[str, Any]:
        await until(lambda: len(peer.calls("DeleteMessageBatch")) >= len(peer.calls("ReceiveMessage")) - 1)
        return {"Messages": [message(1)]} if len(peer.calls("ReceiveMessage")) <= receipts else await hang()

    services = new_services()
    async with (
        scripted(ReceiveMessage=receive) as peer,
        opened(SQS_SOURCE, peer.endpoint, services, queue="orders") as source,
        running(source, FakeAccept()),
    ):
        await until(lambda: len(peer.calls("ReceiveMessage")) > receipts)
    assert any("although their deletion is confirmed" in reason for _, _, reason in services.healths) == is_problem


def test_a_body_is_utf_8_whatever_charset_its_sender_names() -> None:
    label = {"content-type": {"DataType": "String", "StringValue": "text/csv; charset=iso-8859-1"}}
    incoming = to_incoming("q", message(1, Body="Müller", MessageAttributes=label))
    assert incoming.media_type == "text/csv; charset=utf-8"
