"""The target `s3`: writes each delivery as an object, which is visible only when it is complete."""

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Any, Final
from urllib.parse import quote, unquote
from weakref import WeakValueDictionary

from esb_plugins.adapters.aws.s3_objects import (
    MAX_KEY_BYTES,
    PART_BYTES,
    BucketOptions,
    Objects,
    check_bucket,
    folder_of,
    located,
    open_objects,
)
from esb_plugins.adapters.aws.service import Response, ServiceError
from esb_plugins.adapters.aws.sqs_queue import ID_ATTRIBUTE
from esb_plugins.adapters.remote_files.upload import measure_body
from esb_plugins.file_kit.earlier_files import EarlierContent, may_replace_earlier
from esb_plugins.file_kit.numbered_names import Earlier, remote_names_to_try
from esb_plugins.file_kit.target_rules import (
    Compression,
    Exists,
    FilePaths,
    check_marker,
    check_server,
    compressed,
    name_in_use,
)
from msgspec.structs import replace

from esb import Context, Delivery, FolderTemplate, MaybeSent, NameTemplate, Receipt, Rejected, Unauthorized, Unavailable

_ABOUT_OBJECT: Final = ("EntityTooLarge", "InvalidObjectName", "KeyTooLongError", "XMinioInvalidObjectName")


class S3TargetOptions(BucketOptions, frozen=True, kw_only=True):
    """The options of the target `s3`. `exists` decides about a key that is in use."""

    url: FolderTemplate
    name: NameTemplate = NameTemplate("{message.id}")
    exists: Exists = "error"
    compression: Compression = "none"
    trigger: str | None = None


def check_options(options: S3TargetOptions) -> None:
    """Raises OptionError for an invalid bucket, login or `trigger`."""
    check_bucket(options)
    check_server(options.url)
    check_marker(options)


class S3Target:
    """Writes each delivery as an object.

    An object has the id of its delivery in its metadata, by which a repeated delivery finds it.
    """

    def __init__(self, objects: Objects, options: S3TargetOptions, context: Context) -> None:
        self._objects = objects
        self._exists = options.exists
        self._folder = folder_of(options)
        self._paths = FilePaths("url", options.url, options.trigger)
        self._options = options
        self._context = context
        self._log = context.logger("aws")
        self._writing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def deliver(self, delivery: Delivery) -> Receipt:
        name = self._paths.data_file(delivery)
        marker = self._paths.marker_file(name)
        if marker is not None:
            _key_of(f"{self._folder}/{marker}")
        delivery = compressed(delivery, self._options.compression, self._context)
        delivery.exchange.is_unsent = True
        try:
            async with nullcontext() if self._exists == "replace" else self._writing.setdefault(name, asyncio.Lock()):
                if self._exists == "wait" and marker is not None:
                    await self._require_no_lone_marker(delivery, name, marker)
                receipt = await self._write_named(delivery, f"{self._folder}/{name}")
                if marker is not None:
                    await self._write_marker(delivery, f"{self._folder}/{marker}")
                return receipt
        except MaybeSent as error:
            if delivery.exchange.is_unsent:
                raise Unavailable(f"{error}; {name} is not written") from error
            raise
        except ServiceError as error:
            if error.name in _ABOUT_OBJECT:
                raise Rejected(str(error)) from error
            raise

    async def _require_no_lone_marker(self, delivery: Delivery, name: str, marker: str) -> None:
        """Raises Occupied while the marker of an earlier delivery exists.

        The receiver would remove the old marker, and never see one for the next object.
        """
        if await self._existing(delivery, f"{self._folder}/{marker}") is None:
            return
        found = await self._existing(delivery, f"{self._folder}/{name}")
        if found is None or not _is_own(delivery, found):
            raise name_in_use(marker if found is None else name, self._exists)

    async def _write_named(self, delivery: Delivery, wanted: str) -> Receipt:
        """Writes the object under the first key that `exists` allows, unless an earlier attempt has written it."""

        async def is_used(path: str) -> bool:
            return await self._existing(delivery, path) is not None

        earlier: Earlier = "all" if delivery.maybe_sent else "recent"
        async for path in remote_names_to_try(wanted, is_used, earlier=earlier, may_number=self._exists == "number"):
            key = _key_of(path)
            delivery.exchange.request(f"s3:/{path}")
            found = await self._existing(delivery, path)
            if found is not None and await self._is_delivered(delivery, path, found):
                return Receipt(note=key)
            if found is None or self._exists == "replace" or await self._is_earlier_object(delivery, path, found):
                if await self._write(delivery, path, replaced=found):
                    return self._receipt(delivery, key)
                if (found := await self._in_the_way(path)) is None:
                    raise Unavailable(f"another sender has just written or removed {key}", code="D472")
                if await self._is_delivered(delivery, path, found):
                    return Receipt(note=key)
        raise name_in_use(located(wanted)["Key"], self._exists)

    async def _write_marker(self, delivery: Delivery, path: str) -> None:
        """Writes the empty marker object, unless it exists.

        With `replace` it is written again, because a receiver may wait for its notification.
        """
        if self._exists != "replace" and await self._existing(delivery, path) is not None:
            return
        is_written = await self._write(replace(delivery, content=b"", size=0, media_type=""), path)
        if not is_written and await self._in_the_way(path) is None:
            raise Unavailable(f"another sender has just written or removed {_key_of(path)}", code="D472")

    def _receipt(self, delivery: Delivery, key: str) -> Receipt:
        if not delivery.maybe_sent:
            return Receipt(note=key)
        self._log.warning("W850 %s was uploaded again; the receiver may have taken an earlier upload", delivery.id)
        return Receipt(note=f"{key}; the receiver may have taken an earlier upload")

    async def _existing(self, delivery: Delivery, path: str) -> Response | None:
        """Returns the headers of the object at this path, or None if there is none or it cannot be seen.

        A login that may only write gets no answer here; then the condition of the write protects the object. With
        `replace` it asks only for a delivery that may have been sent.
        """
        if self._exists != "replace" or delivery.maybe_sent:
            with suppress(Unauthorized):
                return await self._objects.head(path)
        return None

    async def _in_the_way(self, path: str) -> Response | None:
        """Returns the headers of the object that has made a conditional write fail, or None if it is gone."""
        try:
            return await self._objects.head(path)
        except Unauthorized:
            if self._exists == "wait":
                raise name_in_use(located(path)["Key"], self._exists) from None
            text = f"{located(path)['Key']} already exists, and cannot be compared: the access keys may not read it"
            raise Rejected(text, code="D471") from None

    async def _write(self, delivery: Delivery, path: str, replaced: Response | None = None) -> bool:
        """Writes the object. Returns False if the server refuses that because the key is in use, or no longer has the
        object that is to be `replaced`.
        """
        expected = {"IfNoneMatch": "*"} if replaced is None else {"IfMatch": replaced.get("ETag", "*")}

        async def finish(operation: str, **parameters: Any) -> Response:
            delivery.exchange.is_unsent = False
            condition = {} if self._exists == "replace" else expected
            return await self._objects.conditionally(operation, condition, **parameters)

        if delivery.size >= PART_BYTES and (delivery.maybe_sent or delivery.attempt > 1):
            await self._objects.abort_uploads(path)
        try:
            await self._objects.write(path, delivery.chunks(), delivery.size, _fields(delivery), finish)
        except ServiceError as error:
            if error.status != 412 and error.name not in ("ConditionalRequestConflict", "NoSuchKey"):
                raise
            return False
        return True

    async def _is_delivered(self, delivery: Delivery, path: str, found: Response) -> bool:
        """Whether an existing object already is this delivery.

        The content is compared also where the id is the same: a released dead letter may have an edited body, and a
        `once` key may be used again.
        """
        if self._exists != "error" and not _is_own(delivery, found):
            return False
        size, sha256 = await measure_body(delivery)
        if found.get("ContentLength") != size:
            return False
        digest = hashlib.sha256()

        async def add(chunk: bytes) -> None:
            digest.update(chunk)

        await self._objects.service.download(add, **located(path))
        return digest.digest() == sha256

    async def _is_earlier_object(self, delivery: Delivery, path: str, found: Response) -> bool:
        """Whether an object still has the earlier content of the delivery's message, so that it may be replaced."""
        if not may_replace_earlier(delivery, self._options, writer=unquote(_writer_of(found))):
            return False
        content = EarlierContent(delivery, self._options)
        await self._objects.service.download(content.receive, **located(path))
        return content.matches


def _key_of(path: str) -> str:
    """Returns the key in the path `/BUCKET/KEY`. Raises Rejected for a key that is too long."""
    key = located(path)["Key"]
    if len(key.encode()) > MAX_KEY_BYTES:
        raise Rejected(f"the key has more than {MAX_KEY_BYTES} bytes", code="D961")
    return key


def _own_id(delivery: Delivery) -> str:
    return quote(delivery.id, safe="/:#")


def _is_own(delivery: Delivery, found: Response) -> bool:
    """Whether the metadata of an object has the id of this delivery."""
    return _writer_of(found) == _own_id(delivery)


def _writer_of(found: Response) -> str:
    """Returns the quoted id of the delivery that has written an object, or "" if its metadata has none."""
    metadata = {name.lower(): value for name, value in found.get("Metadata", {}).items()}
    return str(metadata.get(ID_ATTRIBUTE, ""))


def _fields(delivery: Delivery) -> dict[str, Any]:
    """Returns the request parameters with the metadata and the content type of a delivery's object.

    They are sent as headers, so values that are not ASCII are left out.
    """
    marks = {"esb-hops": str(delivery.hops + 1), "esb-probe": delivery.probe, **delivery.trace_headers}
    metadata = {ID_ATTRIBUTE: _own_id(delivery)} | {name: text for name, text in marks.items() if _is_header(text)}
    return {"Metadata": metadata} | ({"ContentType": delivery.media_type} if _is_header(delivery.media_type) else {})


def _is_header(text: str) -> bool:
    return 0 < len(text) <= 512 and text.isascii() and text.isprintable()


@asynccontextmanager
async def open_target(options: S3TargetOptions, context: Context) -> AsyncIterator[S3Target]:
    async with open_objects(options, context) as objects:
        yield S3Target(objects, options, context)
