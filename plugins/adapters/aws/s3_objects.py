"""The URL of a folder in a bucket, and the requests for one object."""

import asyncio
import base64
import hashlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from esb_plugins.adapters.aws.opening import open_service
from esb_plugins.adapters.aws.options import AwsOptions, check_access, place_of
from esb_plugins.adapters.aws.service import Response, Service, ServiceError
from esb_plugins.file_kit.target_rules import fixed_folder

from esb import Context, DeliveryError, MaybeSent, OptionError, Unauthorized, Unavailable

MAX_KEY_BYTES: Final = 1024
PART_BYTES: Final = 8 << 20
MAX_PARTS: Final = 10_000
MAX_COPY_BYTES: Final = 5 << 30
COPY_PART_BYTES: Final = 1 << 30
ABORT_TIMEOUT_S: Final = 2.0
_URL: Final = re.compile(r"s3://([A-Za-z0-9][\w.-]{1,254})((?:/[^/]+)*)/?", re.ASCII)
_ENDPOINT: Final = re.compile(r"https?://([^/]+)((?:/[^/]+)*)/?")


class BucketOptions(AwsOptions, frozen=True, kw_only=True):
    """The options that the source and the target `s3` share. `url` names a folder in a bucket."""

    url: str


def folder_of(options: BucketOptions) -> str:
    """Returns the folder that `url` names, as `/BUCKET/PREFIX`. Raises OptionError."""
    found = _URL.fullmatch(fixed_folder(options.url))
    if found is None or not options.url.isprintable():
        hint = 'write "s3://BUCKET/FOLDER", and the address of the server in endpoint'
        raise OptionError("url", "this is not the URL of a folder in a bucket", hint)
    if re.search(r"[*?{]|/\.\.?(/|$)", found[2]):
        raise OptionError(
            "url", "the URL must end with a folder", "write file names in match for a source, or in name for a target"
        )
    return f"/{found[1]}{found[2]}"


def check_bucket(options: BucketOptions) -> None:
    """Raises OptionError for an invalid URL, login, region or endpoint."""
    folder_of(options)
    check_access(options)
    place_of("s3", options)


def bucket_warnings(options: BucketOptions) -> Iterator[OptionError]:
    """Warns when `endpoint` contains the name of the bucket.

    The server then takes the bucket's name in the path for the first folder of each key.
    """
    found = _URL.fullmatch(fixed_folder(options.url))
    endpoint = _ENDPOINT.fullmatch(options.endpoint or "")
    if found and endpoint:
        host, path = endpoint.groups()
        if path.endswith(f"/{found[1]}") or (host.startswith(f"{found[1]}.") and host.count(".") > 2):
            text = f'endpoint has the name of the bucket, so each key would begin with "{found[1]}/"'
            yield OptionError(
                "endpoint", text, "write the address of the server alone", code="W590", waive_if="the address is right"
            )


def located(path: str) -> dict[str, str]:
    """Splits the path `/BUCKET/KEY` into the request parameters `Bucket` and `Key`."""
    bucket, _, key = path[1:].partition("/")
    return {"Bucket": bucket, "Key": key}


def has_status(error: BaseException, *statuses: int) -> bool:
    return isinstance(error, ServiceError) and error.status in statuses


def part_bytes(size: int) -> int:
    """Returns the size of the parts in which an object of this size is uploaded."""
    return max(PART_BYTES, -(-size // MAX_PARTS))


class Objects:
    """The requests to S3 that look up, write and copy objects. Each method raises DeliveryError."""

    def __init__(self, service: Service, context: Context) -> None:
        self.service = service
        self._context = context

    async def head(self, path: str) -> Response | None:
        """Returns the headers of an object, or None for the status 404.

        That answer has no body, so it may also mean a missing bucket or another server.
        """
        try:
            return await self.service.call("head_object", **located(path))
        except ServiceError as error:
            if error.status != 404:
                raise
            return None

    async def first_key(self, path: str) -> str | None:
        """Returns the first key that begins with the key in `path`, or None if there is none.

        Raises Unavailable if the bucket is not found, so a return shows that it exists.
        """
        place = located(path)
        failure = f"the bucket {place['Bucket']} is not found at {self.service.place}"
        try:
            page = await self.service.call("list_objects_v2", Bucket=place["Bucket"], Prefix=place["Key"], MaxKeys=1)
        except ServiceError as error:
            if error.status != 404:
                raise
            raise Unavailable(f"{failure} ({error}). Check endpoint", code="D960") from error
        if "IsTruncated" not in page:
            raise Unavailable(f"{failure} (the answer is not the listing of a bucket). Check endpoint", code="D960")
        return next((str(item.get("Key")) for item in page.get("Contents", ())), None)

    async def conditionally(self, operation: str, condition: Mapping[str, str], /, **parameters: Any) -> Response:
        """Makes a request with a condition, and repeats it without the condition if the server does not support that.

        Some servers ignore the condition, so the caller checks it first.
        """
        try:
            return await self.service.call(operation, **parameters, **condition)
        except ServiceError as error:
            if not condition or not (error.status == 501 or error.name == "NotImplemented"):
                raise
            return await self.service.call(operation, **parameters)

    async def write(
        self,
        path: str,
        chunks: AsyncIterator[bytes],
        size: int,
        fields: Mapping[str, Any],
        finish: Callable[..., Awaitable[Response]],
    ) -> None:
        """Writes an object of about `size` bytes, a large one part by part. `finish` makes the request with which the
        object becomes visible."""
        limit = part_bytes(size)
        pieces = _pieces(chunks, limit)
        piece = await anext(pieces)
        if len(piece) < limit:
            self._check_written(await finish("put_object", **located(path), **await self._checked(piece), **fields))
            return
        async with self._upload(path, fields) as upload:
            parts: list[dict[str, Any]] = []
            while piece:
                number = len(parts) + 1
                sent = await self.service.call("upload_part", **upload, PartNumber=number, **await self._checked(piece))
                parts.append({"PartNumber": number, "ETag": sent.get("ETag")})
                piece = await anext(pieces, b"")
            self._check_written(await finish("complete_multipart_upload", **upload, MultipartUpload={"Parts": parts}))

    def _check_written(self, response: Response) -> None:
        """Raises MaybeSent if the answer to a write has neither an ETag nor a key.

        A web server at the wrong address may answer any request with the status 200.
        """
        if not (response.get("ETag") or response.get("Key")):
            raise MaybeSent(f"{self.service.place} has answered without the ETag of the object. Check endpoint")

    async def copy(self, path: str, new_path: str, size: int, etag: str) -> None:
        """Copies on the server, if the object still has this ETag."""
        source = {"CopySource": located(path)} | ({"CopySourceIfMatch": etag} if etag else {})
        if size <= MAX_COPY_BYTES:
            await self.service.call("copy_object", **located(new_path), **source)
            return
        found = await self.head(path) or {}
        fields = {name: found[name] for name in ("ContentEncoding", "ContentType", "Metadata") if name in found}
        async with self._upload(new_path, fields) as upload:
            parts = []
            for number, start in enumerate(range(0, size, COPY_PART_BYTES), 1):
                span = f"bytes={start}-{min(start + COPY_PART_BYTES, size) - 1}"
                copied = await self.service.call(
                    "upload_part_copy", **upload, **source, PartNumber=number, CopySourceRange=span
                )
                parts.append({"PartNumber": number, "ETag": copied.get("CopyPartResult", {}).get("ETag")})
            await self.service.call("complete_multipart_upload", **upload, MultipartUpload={"Parts": parts})

    async def abort_uploads(self, path: str) -> None:
        """Removes the parts that a killed process has left for this key. A refusal is only logged."""
        place = located(path)
        try:
            found = await self.service.call("list_multipart_uploads", Bucket=place["Bucket"], Prefix=place["Key"])
            for upload in found.get("Uploads", ()):
                if upload.get("Key") == place["Key"]:
                    await self.service.call("abort_multipart_upload", **place, UploadId=upload.get("UploadId"))
        except (ServiceError, Unauthorized) as error:
            self._context.logger("aws").warning("the parts of an earlier upload may be left: %s", error)

    @asynccontextmanager
    async def _upload(self, path: str, fields: Mapping[str, Any]) -> AsyncIterator[Mapping[str, Any]]:
        """Begins a multipart upload, and yields the parameters that identify it.

        An upload that does not end is aborted, also at a cancellation: its parts are invisible and cost money.
        """
        begun = await self.service.call("create_multipart_upload", **located(path), **fields)
        upload = {**located(path), "UploadId": begun.get("UploadId")}
        try:
            yield upload
        except BaseException:
            with suppress(DeliveryError, TimeoutError):
                async with asyncio.timeout(ABORT_TIMEOUT_S):
                    await self.service.call("abort_multipart_upload", **upload)
            raise

    async def _checked(self, content: bytes) -> dict[str, Any]:
        """Returns the request parameters for a body with its MD5 digest, by which the server detects damage."""
        digest = _md5(content) if len(content) < 1 << 20 else await self._context.thread(_md5, content)
        return {"Body": content, "ContentMD5": digest}


def _md5(content: bytes) -> str:
    return base64.b64encode(hashlib.md5(content, usedforsecurity=False).digest()).decode()


async def _pieces(chunks: AsyncIterator[bytes], size: int) -> AsyncIterator[bytes]:
    """Regroups a stream of chunks into pieces of `size` bytes, and a last one that is shorter or empty."""
    pending = bytearray()
    async for chunk in chunks:
        pending += chunk
        while len(pending) >= size:
            piece, pending = bytes(memoryview(pending)[:size]), pending[size:]
            yield piece
    yield bytes(pending)


@asynccontextmanager
async def open_objects(options: BucketOptions, context: Context) -> AsyncIterator[Objects]:
    async with open_service(place_of("s3", options), options, context) as service:
        yield Objects(service, context)


async def probe_bucket(options: BucketOptions, context: Context) -> str:
    """Tests the access to the bucket by listing one key, and describes the result. Raises DeliveryError."""
    async with open_objects(options, context) as objects:
        await objects.first_key(f"{folder_of(options)}/")
        return f"{options.url} can be listed at {objects.service.place}"
