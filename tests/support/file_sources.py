"""One folder behind each source that reads files, on a stand-in for its server."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email.utils import formatdate
from pathlib import Path
from typing import Any

from esb_plugins.adapters.aws.peers import PeerResponse, serve_requests
from esb_plugins.adapters.aws.s3_peer import MemoryBucket, StoredObject
from esb_plugins.adapters.remote_files.components import _server
from support.remote_folders import COMPONENTS

FILE_SOURCES = [
    name
    for (kind, name), item in COMPONENTS.items()
    if kind == "source" and "recursive" in item.options.__struct_fields__
]
UPLOAD_SOURCES = [name for name in FILE_SOURCES if name != "s3"]
"""The sources that can see an unfinished file."""


class BucketWithFolders(MemoryBucket):
    def _page(self, bucket: str, prefix: str, after: str) -> PeerResponse:
        below = (path.removeprefix(bucket + prefix) for path in self.objects if path.startswith(bucket + prefix))
        names = {path.partition("/")[0] for path in below if "/" in path}
        text = "".join(f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>" for name in names)
        return PeerResponse(
            body=super()._page(bucket, prefix, after).body.replace(b"</List", text.encode() + b"</List")
        )


class SourceFolder:
    """The folder `in` of a server. `options` lead a source there, with the secret `login`."""

    def __init__(self, options: dict[str, Any], root: Path, bucket: MemoryBucket | None = None) -> None:
        self.options = options
        self.bucket = bucket
        self.path = root / "server/in"
        self.path.mkdir(parents=True, exist_ok=True)

    def put(self, name: str, content: bytes, time: float = 1_700_000_000) -> None:
        if self.bucket is not None:
            self.bucket.objects[f"/shop/in/{name}"] = StoredObject(content, modified=formatdate(time, usegmt=True))
            return
        upload = self.path.parent / "upload"
        upload.write_bytes(content)
        os.utime(upload, (time, time))
        (self.path / name).parent.mkdir(parents=True, exist_ok=True)
        upload.replace(self.path / name)

    def write_in_place(self, name: str, content: bytes, time: float) -> None:
        (self.path / name).write_bytes(content)
        os.utime(self.path / name, (time, time))

    def list_files(self) -> list[str]:
        if self.bucket is not None:
            return sorted(path.removeprefix("/shop/in/") for path in self.bucket.objects)
        paths = [Path(parent, name) for parent, _, names in os.walk(self.path) for name in names]
        return sorted(str(path.relative_to(self.path)) for path in paths)


@asynccontextmanager
async def source_folder(kind: str, root: Path) -> AsyncIterator[SourceFolder]:
    if kind == "file":
        yield SourceFolder({"folder": str(root / "server/in")}, root)
    elif kind == "s3":
        bucket = BucketWithFolders()
        async with serve_requests(lambda request: bucket.answer(request)) as server:
            keys = {"access_key": "secret:login", "secret_key": "secret:login"}
            yield SourceFolder({"url": "s3://shop/in", "endpoint": f"http://{server.address}", **keys}, root, bucket)
    else:
        async with _server(kind, root, lambda path: "yes") as options:
            login = {"password": "secret:login"} | {key: value for key, value in options.items() if value is not None}
            login |= {"user": "esb"} if kind == "smb" else {}
            yield SourceFolder({"url": login.pop(kind).rstrip("/") + "/in", **login}, root)
