"""The source and the target `s3` against a bucket that ignores conditions, has short pages, and fails on request."""

import asyncio
import gzip
import json
import tracemalloc
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any

import pytest
from esb_plugins.adapters.aws.components import S3_SOURCE, S3_TARGET
from esb_plugins.adapters.aws.peers import PeerResponse, Request, serve_requests
from esb_plugins.adapters.aws.s3_notifications import announced_paths
from esb_plugins.adapters.aws.s3_objects import MAX_PARTS, PART_BYTES, open_objects, part_bytes
from esb_plugins.adapters.aws.s3_peer import MemoryBucket, StoredObject, s3_error
from msgspec.structs import replace
from support.aws_peers import configured, delivery, new_services, opened, scripted
from support.http_peer import answer as raw_answer
from support.http_peer import peer
from support.plugin_context import FakeAccept, FakeServices, running
from support.waiting import hang, until

from esb import Busy, MaybeSent, OptionError, Rejected, Unavailable

URL = "s3://shop/in"
NOW = "Sun, 27 Dec 2026 10:00:00 GMT"


class Bucket(MemoryBucket):
    """`fault` may return another answer for a request. Parts are confirmed and not kept."""

    def __init__(self, fault: Callable[[Request], Any]) -> None:
        super().__init__()
        self.fault = fault
        self.requests: list[str] = []
        self.endpoint = ""

    def put(self, name: str, content: bytes) -> None:
        self.objects[f"/shop/in/{name}"] = StoredObject(content, modified=NOW)

    async def answer(self, request: Request) -> PeerResponse | None:
        self.requests.append(f"{request.method} {request.target.removeprefix('/shop/in/')}")
        if (answer := self.fault(request)) is not None:
            return answer if isinstance(answer, PeerResponse) else await answer
        if request.target.endswith("?uploads") or "uploadId" in request.target:
            return PeerResponse(200, b"<Result><UploadId>u</UploadId><ETag>e</ETag></Result>", {"etag": "e"})
        return await super().answer(request)


@asynccontextmanager
async def bucket_with(fault: Callable[[Request], Any] = lambda request: None) -> AsyncIterator[Bucket]:
    bucket = Bucket(fault)
    async with serve_requests(bucket.answer) as server:
        bucket.endpoint = f"http://{server.address}"
        yield bucket


@asynccontextmanager
async def reading(bucket: Bucket, accept: FakeAccept, services: FakeServices, **options: Any) -> AsyncIterator[None]:
    async with (
        opened(S3_SOURCE, bucket.endpoint, services, url=URL, settled="0s", every=0.01, **options) as source,
        running(source, accept),
    ):
        yield


async def two_polls(services: FakeServices) -> None:
    polls = len(services.healths)
    await until(lambda: len(services.healths) >= polls + 2)


def announcing(key: str, event: str = "ObjectCreated:Put", bucket: str = "shop") -> dict[str, str]:
    record = {"eventName": event, "s3": {"bucket": {"name": bucket}, "object": {"key": f"in/{key}"}}}
    return {"MessageId": key, "ReceiptHandle": key, "Body": json.dumps({"Records": [record]})}


async def notify(bucket: Bucket, *messages: dict[str, str]) -> tuple[list[str], FakeAccept, tuple[str, str]]:
    """The deleted notifications, the stored messages, and the state of the source with its reason."""
    accept, services, answers = FakeAccept(), new_services(), [{"Messages": messages}]
    async with (
        scripted(ReceiveMessage=lambda request: answers.pop() if answers else hang()) as queue,
        reading(bucket, accept, services, notifications=f"{queue.endpoint}/1/q"),
    ):
        await until(lambda: len(services.healths) > 1 or any(state == "down" for _, state, _ in services.healths))
    deleted = [entry["ReceiptHandle"] for call in queue.calls("DeleteMessageBatch") for entry in call["Entries"]]
    return deleted, accept, services.healths[-1][1:]


def named(body: bytes, name: str = "a", **fields: Any) -> Any:
    return delivery(body, values={"name": name}, **fields)


def large(megabytes: int) -> Any:
    async def stream() -> AsyncIterator[bytes]:
        for _ in range(megabytes):
            yield bytes(1 << 20)

    return delivery(content=None, size=megabytes << 20, stream=stream, values={"name": "a"})


@pytest.mark.slow
async def test_objects_that_stay_are_read_once_on_all_pages_also_with_one_time_and_after_a_restart() -> None:
    accept, services = FakeAccept(), new_services()
    async with bucket_with() as bucket:
        for name in ("", "b", "c d+e", "f%20", "g", "ü"):
            bucket.put(name, name.encode())
        async with reading(bucket, accept, services, after="leave"):
            await until(lambda: len(accept.taken) == 5)
            await two_polls(services)
        services.cursors["route.orders", ""] = accept.taken[-1].incoming.checkpoint
        bucket.put("a", b"earlier name")
        bucket.put("b", b"B")  # the same size and second
        async with reading(bucket, accept, services, after="leave"):
            await two_polls(services)
    assert [taken.body.decode() for taken in accept.taken] == ["b", "c d+e", "f%20", "g", "ü", "earlier name", "B"]
    assert accept.taken[1].incoming.about["key"] == "in/c d+e"


@pytest.mark.slow
@pytest.mark.parametrize("after", ["move", "delete"])
async def test_an_object_that_is_replaced_while_it_is_stored_is_not_removed_unread(after: str) -> None:
    accept = FakeAccept()
    accept.hold = asyncio.Event()
    async with bucket_with() as bucket:
        bucket.put("a", b"old")
        async with reading(bucket, accept, new_services(), after=after):
            await accept.arrived.wait()
            bucket.put("a", b"new")
            accept.hold.set()
            await until(lambda: "/shop/in/a" not in bucket.objects)
    assert [taken.body for taken in accept.taken] == [b"old", b"new"]


async def test_an_object_stays_while_the_bus_is_full_and_is_the_same_message_later() -> None:
    accept, services = FakeAccept([Busy("full")]), new_services()
    refusals = [s3_error("AccessDenied", 403)]
    async with bucket_with(lambda sent: refusals.pop() if sent.method == "DELETE" and refusals else None) as bucket:
        bucket.put("a", b"1")
        async with reading(bucket, accept, services, after="delete"):
            await until(lambda: not bucket.objects)
    first, second = accept.taken
    assert first.incoming.source_id == second.incoming.source_id
    assert any("cannot be moved or deleted" in reason for _, _, reason in services.healths)


@pytest.mark.slow
@pytest.mark.parametrize(
    "answer",
    [s3_error("InvalidObjectState", 403), PeerResponse(200, b"1", {"content-length": "3", "connection": "close"})],
)
async def test_an_archived_or_cut_object_is_reported_and_holds_up_no_other(answer: PeerResponse) -> None:
    accept, services = FakeAccept(), new_services()
    async with bucket_with(lambda sent: answer if sent.target.endswith("/a") else None) as bucket:
        bucket.put("a", b"123")
        bucket.put("b", b"2")
        async with reading(bucket, accept, services, after="leave"):
            await until(lambda: accept.taken and services.healths)
    assert [taken.body for taken in accept.taken] == [b"2"]
    assert services.healths[0][1] == "degraded"
    assert "/shop/in/a" in services.healths[0][2]


@pytest.mark.slow
@pytest.mark.parametrize("page", [b"<html></html>", b"<R><IsTruncated>true</IsTruncated></R>", b"no XML"])
async def test_an_incomplete_listing_is_a_problem_and_not_an_empty_folder(page: bytes) -> None:
    services = new_services()
    async with bucket_with(lambda sent: PeerResponse(200, page)) as bucket, reading(bucket, FakeAccept(), services):
        await until(lambda: services.healths)
    assert services.healths[0][1] == "down"


@pytest.mark.parametrize("refuses", [False, True])
async def test_an_object_is_not_replaced_on_a_server_that_ignores_or_refuses_the_condition(refuses: bool) -> None:
    def fault(sent: Request) -> PeerResponse | None:
        assert not [name for name in sent.headers if "checksum" in name or name == "x-amz-trailer"]
        return s3_error("NotImplemented", 501) if refuses and "if-none-match" in sent.headers else None

    async with bucket_with(fault) as bucket, opened(S3_TARGET, bucket.endpoint, url=URL) as target:
        results = await asyncio.gather(*map(target.deliver, (named(b"1"), named(b"2"))), return_exceptions=True)
    assert (results[0].note, results[1].code, bucket.objects["/shop/in/a"].content) == ("in/a", "D471", b"1")


async def test_an_upload_whose_answer_is_lost_is_found_and_not_written_twice() -> None:
    async def store_and_close(sent: Request) -> None:
        await MemoryBucket.answer(bucket, sent)

    def fault(sent: Request) -> Any:
        if sent.method != "PUT":
            return None
        return s3_error("PreconditionFailed", 412) if bucket.objects else store_and_close(sent)

    async with bucket_with(fault) as bucket, opened(S3_TARGET, bucket.endpoint, url=URL, exists="number") as target:
        sent = named(b"1")
        with suppress(MaybeSent):
            await target.deliver(sent)
        assert (await target.deliver(replace(sent, maybe_sent=True))).note == "in/a"
    assert {path: found.content for path, found in bucket.objects.items()} == {"/shop/in/a": b"1"}


@pytest.mark.slow
@pytest.mark.parametrize(("exists", "contents"), [("number", [b"1", b"2"]), ("replace", [b"2"]), ("error", [b"1"])])
async def test_another_body_with_the_same_id_and_size_is_no_repeat(exists: str, contents: list[bytes]) -> None:
    """A `once` key that is used again after its lifetime gives the same delivery id."""
    async with bucket_with() as bucket, opened(S3_TARGET, bucket.endpoint, url=URL, exists=exists) as target:
        await target.deliver(first := named(b"1"))
        with pytest.raises(Rejected, match="already exists") if exists == "error" else nullcontext():
            await target.deliver(replace(first, content=b"2", maybe_sent=True))
    assert [found.content for found in bucket.objects.values()] == contents


@pytest.mark.slow
@pytest.mark.parametrize("status", [301, 303, 307])
async def test_a_redirect_is_not_followed_and_confirms_nothing(status: int) -> None:
    async with (
        bucket_with(lambda sent: PeerResponse()) as other,
        bucket_with(lambda sent: PeerResponse(status, headers={"location": f"{other.endpoint}/login"})) as bucket,
        opened(S3_TARGET, bucket.endpoint, url=URL, exists="replace") as target,
    ):
        with pytest.raises(Unavailable, match=f"redirect \\({status}\\)"):
            await target.deliver(named(b"1"))
    assert (bucket.requests, other.requests) == (["PUT a"], [])


async def test_a_request_is_signed_again_for_the_region_that_the_bucket_names() -> None:
    def fault(sent: Request) -> PeerResponse | None:
        is_right = "/eu-west-1/" in sent.headers["authorization"]
        return None if is_right else PeerResponse(301, headers={"x-amz-bucket-region": "eu-west-1"})

    async with bucket_with(fault) as bucket, opened(S3_TARGET, bucket.endpoint, url=URL, exists="replace") as target:
        await target.deliver(named(b"1"))
    assert bucket.objects["/shop/in/a"].content == b"1"


@pytest.mark.slow
async def test_an_announced_object_that_cannot_be_read_keeps_its_notification_and_holds_up_no_other() -> None:
    accept, services = FakeAccept(), new_services()
    answers = [{"Messages": list(map(announcing, ("a", "b", "done/b", "gone")))}]
    async with (
        scripted(ReceiveMessage=lambda request: answers.pop() if answers else hang()) as queue,
        bucket_with(lambda sent: s3_error("AccessDenied", 403) if sent.target.endswith("/a") else None) as bucket,
    ):
        bucket.put("b", b"2")
        async with reading(bucket, accept, services, notifications=f"{queue.endpoint}/1/q", recursive=True):
            await until(lambda: services.healths and services.healths[-1][1] == "degraded")
    [deleted] = queue.calls("DeleteMessageBatch")
    assert [entry["ReceiptHandle"] for entry in deleted["Entries"]] == ["b", "done/b", "gone"]
    assert ([taken.body for taken in accept.taken], list(bucket.objects)) == ([b"2"], ["/shop/in/done/b"])


async def test_keys_that_may_only_write_can_deliver_and_replace_nothing() -> None:
    def fault(sent: Request) -> PeerResponse | None:
        if sent.method != "PUT":
            return s3_error("AccessDenied", 403)
        return s3_error("PreconditionFailed", 412) if bucket.objects and "if-none-match" in sent.headers else None

    async with bucket_with(fault) as bucket, opened(S3_TARGET, bucket.endpoint, url=URL) as target:
        await target.deliver(named(b"1"))
        with pytest.raises(Rejected, match="may not read"):
            await target.deliver(named(b"2"))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["../a", "a//b", "a/", "a\n", "/".join(["x" * 250] * 5)])
async def test_a_name_that_cannot_be_a_key_in_the_folder_is_a_dead_letter(name: str) -> None:
    async with bucket_with() as bucket, opened(S3_TARGET, bucket.endpoint, url=URL) as target:
        with pytest.raises(Rejected):
            await target.deliver(named(b"1", name))
    assert not bucket.requests


@pytest.mark.slow
async def test_an_upload_in_parts_is_aborted_after_an_error_and_at_a_timeout() -> None:
    second_parts = [hang(), PeerResponse(500)]
    async with (
        bucket_with(lambda sent: second_parts.pop() if "partNumber=2" in sent.target else None) as bucket,
        opened(S3_TARGET, bucket.endpoint, url=URL) as target,
    ):
        with pytest.raises(Unavailable):
            await target.deliver(large(9))
        sending = asyncio.create_task(target.deliver(cancelled := large(9)))
        await until(lambda: not second_parts)
        sending.cancel()
        await asyncio.wait([sending])
    assert (bucket.requests.count("DELETE a?uploadId=u"), cancelled.exchange.is_unsent) == (2, True)
    assert "POST a?uploadId=u" not in bucket.requests


@pytest.mark.slow
async def test_a_large_object_is_written_in_bounded_memory() -> None:
    async with bucket_with() as bucket, opened(S3_TARGET, bucket.endpoint, url=URL) as target:
        tracemalloc.start()
        try:
            await target.deliver(large(96))
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
    assert sum("partNumber" in request for request in bucket.requests) == 12
    assert peak < 10 * PART_BYTES  # with the copies of the server
    assert part_bytes(10**12) * MAX_PARTS >= 10**12


async def test_an_object_of_more_than_five_gigabytes_is_copied_in_parts() -> None:
    spans = []
    async with (
        bucket_with(lambda sent: spans.append(sent.headers.get("x-amz-copy-source-range"))) as bucket,
        open_objects(*configured(S3_TARGET, bucket.endpoint, url=URL)) as objects,
    ):
        await objects.copy("/shop/in/a", "/shop/in/done/a", (5 << 30) + 1, '"e"')
    first, *others, last = filter(None, spans)
    assert (first, len(others), last) == (f"bytes=0-{(1 << 30) - 1}", 4, f"bytes={5 << 30}-{5 << 30}")
    assert bucket.requests[-1] == "POST done/a?uploadId=u"


def test_the_keys_of_a_notification_are_decoded_in_each_of_its_forms() -> None:
    place = {"bucket": {"name": "shop"}, "object": {"key": "in%2Fa+b%2B%C3%BC"}}
    records = {
        "Records": [{"eventName": name, "s3": place} for name in ("s3:ObjectCreated:Put", "ObjectRemoved:Delete")]
    }
    event = {"source": "aws.s3", "detail-type": "Object Created", "detail": place}
    for notification in (records, {"Type": "Notification", "Message": json.dumps(records)}):
        assert announced_paths(json.dumps(notification)) == ["/shop/in/a b+ü"]
    assert announced_paths(json.dumps(event))[0] == "/shop/in/a b+ü"
    assert announced_paths('{"Event": "s3:TestEvent"}') == []
    for other in ("", "[]", "{}", '{"Records": [1]}'):
        with pytest.raises(ValueError, match="no notification"):
            announced_paths(other)


@pytest.mark.parametrize(
    ("given", "text"),
    [
        ({"url": "https://shop/in"}, "not the URL of a folder"),
        ({"url": "s3://key:word@shop/in"}, "not the URL of a folder"),
        ({"url": "s3://shop/in/*.csv"}, "must end with a folder"),
        ({"done": "/shop/in"}, "another folder"),
        ({"after": "leave", "bad": "x"}, "no effect"),
        ({"trigger": "_SUCCESS"}, "only where objects stay"),
        ({"notifications": "a b"}, "name or URL of a queue"),
    ],
)
def test_options_that_cannot_work_are_refused_by_the_check(given: dict[str, Any], text: str) -> None:
    with pytest.raises(OptionError, match=text):
        configured(S3_SOURCE, "http://127.0.0.1", **({"url": URL} | given))


@pytest.mark.slow
@pytest.mark.parametrize("megabytes", [1, 9])
@pytest.mark.parametrize("page", [b"<html><body>Please log in</body></html>", b"", s3_error("InternalError", 200).body])
async def test_a_success_that_names_no_object_confirms_nothing(page: bytes, megabytes: int) -> None:
    """A web server at the wrong port answers each request so, and S3 may send an error after its status 200."""

    def fault(sent: Request) -> PeerResponse | None:
        is_last = sent.target.endswith(("/a", "/a?uploadId=u")) and sent.method != "DELETE"
        return PeerResponse(200, page) if is_last else None

    async with bucket_with(fault) as bucket, opened(S3_TARGET, bucket.endpoint, url=URL, exists="replace") as target:
        with pytest.raises((MaybeSent, Unavailable)):
            await target.deliver(large(megabytes))


async def test_an_object_is_not_deleted_when_its_copy_fails_after_the_status_200() -> None:
    failure, services = s3_error("InternalError", 200), new_services()
    async with bucket_with(lambda sent: failure if sent.method == "PUT" else None) as bucket:
        bucket.put("a", b"1")
        async with reading(bucket, FakeAccept(), services):
            await until(lambda: services.healths)
    assert (list(bucket.objects), services.healths[0][1]) == (["/shop/in/a"], "degraded")


@pytest.mark.slow
@pytest.mark.parametrize("good_listings", [0, 1], ids=["from the start", "later"])
@pytest.mark.parametrize(
    "listing",
    [PeerResponse(404), s3_error("NoSuchBucket", 404), s3_error("NoSuchKey", 404), PeerResponse(200, b"<html></html>")],
)
async def test_a_notification_stays_while_its_bucket_is_not_shown_to_exist(
    listing: PeerResponse, good_listings: int
) -> None:
    listings = [None] * good_listings

    def fault(sent: Request) -> PeerResponse | None:
        return PeerResponse(404) if sent.method == "HEAD" else listings.pop() if listings else listing

    async with bucket_with(fault) as bucket:
        deleted, _, (state, reason) = await notify(bucket, announcing("a"))
    assert (deleted, state) == ([], "down")
    assert "the bucket shop is not found" in reason


async def test_an_object_that_is_listed_and_not_found_is_not_gone() -> None:
    async with bucket_with(lambda sent: PeerResponse(404) if sent.method == "HEAD" else None) as bucket:
        bucket.put("a", b"1")
        deleted, _, (state, _) = await notify(bucket, announcing("a"))
    assert (deleted, state) == ([], "degraded")


@pytest.mark.slow
async def test_objects_that_are_gone_are_counted_unless_the_source_has_taken_them() -> None:
    def event(key: str) -> dict[str, str]:
        place = {"bucket": {"name": "shop"}, "object": {"key": f"in/{key}"}}
        body = json.dumps({"source": "aws.s3", "detail-type": "Object Created", "detail": place})
        return {"MessageId": key, "ReceiptHandle": key, "Body": body}

    again = announcing("a") | {"MessageId": "again"}
    async with bucket_with() as bucket:
        for name in ("a", "b c", "d+e"):
            bucket.put(name, b"1")
        deleted, accept, health = await notify(bucket, announcing("a"), again, *map(event, ("b+c", "d+e", "f+g", "h")))
    assert (len(deleted), len(accept.taken)) == (6, 3)
    assert health == ("degraded", "announced objects that were gone: 2 since the start, the last is /shop/in/h")


async def test_a_notification_that_is_not_understood_is_quarantined() -> None:
    trail = {"source": "aws.s3", "detail-type": "AWS API Call via CloudTrail", "detail": {}}
    reasons = {
        "AWS API Call via CloudTrail": announcing("a") | {"Body": json.dumps(trail)},
        "ObjectSynced:Create": announcing("b", "ObjectSynced:Create"),
        "no notification": announcing("c") | {"Body": '{"Records": []}'},
        "reads the bucket shop": announcing("d", bucket="shops"),
        'keys with "//"': announcing("/e"),
    }
    async with bucket_with() as bucket:
        _, accept, _ = await notify(bucket, announcing("f", "ObjectTagging:Put"), *reasons.values())
    for reason, taken in zip(reasons, accept.taken, strict=True):
        assert (taken.incoming.problem.code, reason in str(taken.incoming.problem)) == ("M960", True)


async def test_a_listed_object_for_which_a_web_server_answers_404_is_reported_at_once() -> None:
    services = new_services()
    async with bucket_with(lambda sent: PeerResponse(404) if sent.target.endswith("/a") else None) as bucket:
        bucket.put("a", b"1")
        async with reading(bucket, FakeAccept(), services):
            await until(lambda: services.healths)
    assert services.healths[0][1] == "degraded"


@pytest.mark.parametrize(
    ("endpoint", "codes"),
    [
        ("https://example.org/shop/", ["W590"]),
        ("https://shop.s3.example.org", ["W590"]),
        ("https://shop.example.org", []),
    ],
)
def test_the_check_warns_of_an_endpoint_that_names_the_bucket(endpoint: str, codes: list[str]) -> None:
    for component in (S3_SOURCE, S3_TARGET):
        warnings = component.warnings(configured(component, endpoint, url=URL)[0])
        assert [found.problems[0].code for found in warnings] == codes


async def read_objects(objects: dict[str, StoredObject]) -> list[Any]:
    accept, services = FakeAccept(), new_services()
    async with bucket_with() as bucket:
        bucket.objects = {f"/shop/in/{name}": replace(found, modified=NOW) for name, found in objects.items()}
        given = {"url": URL, "settled": "0s", "every": 0.01, "after": "leave", "max_size": "1kB"}
        options, context = configured(S3_SOURCE, bucket.endpoint, services, **given)
        async with S3_SOURCE.open(options, context) as source, running(source, accept):
            await until(lambda: len(accept.taken) == len(objects))
    return sorted(accept.taken, key=lambda taken: taken.incoming.about["name"])


@pytest.mark.slow
@pytest.mark.parametrize("value", ["=?UTF-8?Q?M=C3=BCller?=", "=?UTF-8?B?TcO8bGxlcg==?=", "=?UTF-8?B?TcODwrxsbGVy?="])
async def test_metadata_beyond_ascii_is_decoded(value: str) -> None:
    [taken] = await read_objects({"a": StoredObject(b"1", {"x-amz-meta-customer": value})})
    assert taken.incoming.headers["customer"] == "Müller"


@pytest.mark.slow
async def test_the_encoding_of_an_object_is_undone_or_named() -> None:
    packed, gzipped = gzip.compress(b"[1]"), {"content-encoding": "gzip,aws-chunked"}
    objects = {
        "a.json": StoredObject(packed, gzipped),
        "b.json": StoredObject(b"[2]", gzipped),
        "c.json.gz": StoredObject(packed, gzipped),
        "d.json": StoredObject(b"?", {"content-encoding": "br"}),
        "e.json": StoredObject(packed[:-3], gzipped),
        "f.json": StoredObject(gzip.compress(bytes(2000)), gzipped),
    }
    *good, cut, too_large = await read_objects(objects)
    found = [
        (item.body, item.incoming.about["content_encoding"], len(item.incoming.about["left_out"])) for item in good
    ]
    assert found == [(b"[1]", "", 0), (b"[2]", "", 0), (packed, "gzip", 1), (b"?", "br", 1)]
    assert (cut.incoming.problem.code, too_large.incoming.problem.code) == ("M591", "M591")


WEB_PAGE = PeerResponse(200, b"<html><body>Back soon</body></html>", {"content-type": "text/html"})


@pytest.mark.parametrize("method", ["GET", "PUT"])
async def test_an_object_stays_when_a_web_page_comes_in_place_of_its_content_or_its_copy(method: str) -> None:
    content = b"1" * len(WEB_PAGE.body)
    accept = FakeAccept()
    services = new_services()
    async with bucket_with(
        lambda sent: WEB_PAGE if sent.method == method and "?" not in sent.target else None
    ) as bucket:
        bucket.put("a", content)
        async with reading(bucket, accept, services):
            await two_polls(services)
    assert list(bucket.objects) == ["/shop/in/a"]
    assert method == "PUT" or not accept.taken
    assert services.healths[-1][1] != "up"


async def test_a_web_page_is_no_sign_that_an_object_exists() -> None:
    async with bucket_with(lambda sent: WEB_PAGE) as bucket, opened(S3_TARGET, bucket.endpoint, url=URL) as target:
        with pytest.raises(Unavailable, match="web page"):
            await target.deliver(named(b"1"))


@pytest.mark.parametrize("status", [200, 202])
async def test_a_success_that_comes_before_the_end_of_an_upload_is_no_delivery(status: int) -> None:
    async with (
        peer(raw_answer(status, connection="close"), early=True) as server,
        opened(S3_TARGET, server.url(""), url=URL, exists="replace") as target,
    ):
        with pytest.raises(MaybeSent):
            await target.deliver(named(b"x" * (PART_BYTES - 1)))


async def test_an_object_may_be_a_web_page() -> None:
    accept = FakeAccept()
    async with bucket_with() as bucket:
        bucket.objects["/shop/in/a"] = StoredObject(WEB_PAGE.body, WEB_PAGE.headers, modified=NOW)
        async with reading(bucket, accept, new_services()):
            await until(lambda: accept.taken and "/shop/in/a" not in bucket.objects)
