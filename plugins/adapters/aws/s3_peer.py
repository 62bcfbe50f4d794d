"""A stand-in for a bucket, for `esb plugin check`."""

import asyncio
import hashlib
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from email.utils import formatdate
from itertools import count
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote

from esb_plugins.adapters.aws.peers import (
    PeerResponse,
    Request,
    options_for,
    play,
    serve_requests,
    serve_script,
    with_login,
)
from msgspec import Struct, field

from esb import Script, SourcePeer, Verdict

CHECK_INTERVAL_S: Final = 0.01


class StoredObject(Struct, frozen=True):
    """An object in the stand-in bucket."""

    content: bytes
    metadata: Mapping[str, str] = {}
    modified: str = field(default_factory=lambda: formatdate(time.time(), usegmt=True))

    @property
    def etag(self) -> str:
        return f'"{hashlib.sha256(self.content).hexdigest()[:32]}"'


def s3_error(name: str, status: int) -> PeerResponse:
    return PeerResponse(status, f"<Error><Code>{name}</Code></Error>".encode())


class MemoryBucket:
    """A stand-in for S3 that keeps its objects in memory.

    `objects` are by `/BUCKET/KEY`. Like some servers, it ignores all conditions and lists two keys on a page.
    """

    def __init__(self) -> None:
        self.objects: dict[str, StoredObject] = {}

    async def answer(self, request: Request) -> PeerResponse | None:
        quoted_path, _, query = request.target.partition("?")
        path = unquote(quoted_path)
        parameters = dict(parse_qsl(query))
        if "list-type" in parameters:
            return self._page(f"{path}/", parameters.get("prefix", ""), parameters.get("continuation-token", ""))
        if "x-amz-copy-source" in request.headers:
            self.objects[path] = self.objects[f"/{unquote(request.headers['x-amz-copy-source'])}"]
            return PeerResponse(body=b"<CopyObjectResult></CopyObjectResult>")
        if request.method == "PUT":
            metadata = {name: value for name, value in request.headers.items() if name.startswith("x-amz-meta-")}
            self.objects[path] = StoredObject(request.body, metadata)
            return PeerResponse(headers={"etag": self.objects[path].etag})
        if request.method == "DELETE":
            self.objects.pop(path, None)
            return PeerResponse(204)
        if (found := self.objects.get(path)) is None:
            return s3_error("NoSuchKey", 404)
        return PeerResponse(200, found.content, {**found.metadata, "etag": found.etag, "last-modified": found.modified})

    def _page(self, bucket: str, prefix: str, after: str) -> PeerResponse:
        """Answers a listing with the next two keys behind `after`. Subfolders are left out."""
        keys = sorted(path.removeprefix(bucket) for path in self.objects if path.startswith(bucket + prefix))
        keys = [key for key in keys if "/" not in key.removeprefix(prefix) and key > unquote(after)]
        text = f"<EncodingType>url</EncodingType><IsTruncated>{str(len(keys) > 2).lower()}</IsTruncated>"
        text += f"<NextContinuationToken>{quote(keys[1])}</NextContinuationToken>" if len(keys) > 2 else ""
        for key in keys[:2]:
            found = self.objects[bucket + key]
            text += f"<Contents><Key>{quote(key)}</Key><Size>{len(found.content)}</Size><ETag>{found.etag}</ETag>"
            text += f"<LastModified>{found.modified}</LastModified></Contents>"
        return PeerResponse(body=f"<ListBucketResult>{text}</ListBucketResult>".encode())


def target_peer(script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    bucket = MemoryBucket()

    async def answer(request: Request) -> PeerResponse | None:
        move = await play(script, request.body) if request.method == "PUT" else "yes"
        if move == "yes":
            return await bucket.answer(request)
        return {"no": s3_error("EntityTooLarge", 400), "later": s3_error("SlowDown", 503)}.get(move)

    return serve_script(script, answer)


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    bucket = MemoryBucket()
    numbers = count(1)

    async def send(message: bytes) -> Verdict:
        name = f"{next(numbers)}.json"
        bucket.objects[f"/shop/orders/{name}"] = StoredObject(message)
        while f"/shop/orders/done/{name}" not in bucket.objects:
            if f"/shop/orders/bad/{name}" in bucket.objects:
                return "no"
            await asyncio.sleep(CHECK_INTERVAL_S)
        return "yes"

    async with serve_requests(with_login(bucket.answer)) as server:
        options = {**options_for(server), "s3": "s3://shop/orders", "settled": "10ms", "every": "50ms"}
        yield SourcePeer(options, send, redelivers=True, server=server)
