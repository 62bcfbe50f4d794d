"""A long listing of a bucket is parsed beside the event loop."""

import threading
from typing import Any

import pytest
from aiobotocore.parsers import AioRestXMLParser
from botocore.model import ServiceModel
from botocore.parsers import RestXMLParser
from esb_plugins.adapters.aws.client import ParserFactory
from esb_plugins.file_kit import large_listings

SHAPES = {
    "ListObjectsV2Output": {"type": "structure", "members": {"Contents": {"shape": "Objects"}}},
    "Objects": {"type": "list", "member": {"shape": "Object"}, "flattened": True},
    "Object": {"type": "structure", "members": {"Key": {"shape": "Text"}, "LastModified": {"shape": "Time"}}},
    "Text": {"type": "string"},
    "Time": {"type": "timestamp"},
}
OBJECT = b"<Contents><Key>in/a</Key><LastModified>2024-01-01T00:00:00.000Z</LastModified></Contents>"


async def test_a_long_listing_is_parsed_in_a_thread_with_the_same_result(monkeypatch: pytest.MonkeyPatch) -> None:
    def note_thread(*arguments: Any) -> Any:
        threads.append(threading.current_thread())
        return parse(*arguments)

    threads: list[threading.Thread] = []
    parse = RestXMLParser.parse
    shape = ServiceModel({"shapes": SHAPES}).shape_for("ListObjectsV2Output")
    response = {"status_code": 200, "headers": {}, "body": b"<ListBucketResult>%b</ListBucketResult>" % (OBJECT * 3)}
    expected = await AioRestXMLParser().parse(response, shape)
    monkeypatch.setattr(large_listings, "MAX_ENTRIES_AT_ONCE", 2)
    monkeypatch.setattr(RestXMLParser, "parse", note_thread)
    assert await ParserFactory().create_parser("rest-xml").parse(response, shape) == expected
    assert len(expected["Contents"]) == 3
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()
