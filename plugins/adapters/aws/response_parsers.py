"""The parsers of aiobotocore, with one change: a page of a bucket's listing does not hold up the event loop."""

from __future__ import annotations

from typing import Any

from aiobotocore.parsers import AioResponseParserFactory, AioRestXMLParser
from botocore.parsers import RestXMLParser
from esb_plugins.file_kit.large_listings import process_listing


class S3Parser(AioRestXMLParser):  # type: ignore[misc]
    """Parses a long listing in a thread, because a page of 1,000 objects takes a tenth of a second."""

    async def parse(self, response: Any, shape: Any) -> Any:
        if shape is None or shape.name != "ListObjectsV2Output":
            return await super().parse(response, shape)
        count = response["body"].count(b"Key>") // 2
        return await process_listing(count, RestXMLParser().parse, response, shape)


class ParserFactory(AioResponseParserFactory):  # type: ignore[misc]
    """Creates the response parsers of aiobotocore, with `S3Parser` for S3."""

    def create_parser(self, protocol_name: str) -> Any:
        return S3Parser() if protocol_name == "rest-xml" else super().create_parser(protocol_name)
