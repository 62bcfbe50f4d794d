"""A bucket as a `Session` of the adapters for remote files. A path is `/BUCKET/KEY`."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from esb_plugins.adapters.aws.s3_objects import Objects, has_status, located
from esb_plugins.adapters.aws.service import Response, ServiceError
from esb_plugins.adapters.remote_files.session import Entry, InUse, Refused, Sink, check_count
from esb_plugins.file_kit.large_listings import process_listing

from esb import DeliveryError, Unauthorized, Unavailable

_STORED_WITH_OBJECT: Final = ("ContentEncoding", "ContentType", "ETag", "Metadata", "MissingMeta")


class Changed(InUse):
    """An object was replaced or removed after it was listed. The next listing shows its new state."""


class S3Session:
    """Presents a bucket as a `Session`, so that the source for remote files can read it.

    Reads, moves and deletes only the version of an object that it has listed, so that a newer one of the same key is
    never lost. `read` has the response to the download of each listed object.
    """

    def __init__(self, objects: Objects, root: str) -> None:
        self.home = f"/{located(root)['Bucket']}"
        self.read: dict[str, Response] = {}
        self._objects = objects
        self._root = root
        self._listed: dict[str, Entry] = {}

    def forget(self) -> None:
        """Forgets the listed versions and the responses of earlier downloads."""
        self._listed.clear()
        self.read.clear()

    async def entries(self, folder: str, is_dated: Callable[[str], bool], /) -> list[Entry]:
        """Lists a folder, and remembers the version of each object. Raises DeliveryError."""
        if folder == self._root:
            self.forget()
        place = located(f"{folder}/")
        found: list[Entry] = []
        async for page in self._pages(place["Bucket"], place["Key"]):
            found += _entries(page, place["Key"])
            check_count(len(found))
        self._listed.update(await process_listing(len(found), _files_by_path, folder, found))
        return found

    async def check_bucket(self) -> None:
        """Raises DeliveryError if the bucket is missing or unreachable. A missing right to list it is no error."""
        with suppress(Unauthorized):
            await self._objects.first_key(f"{self._root}/")

    async def entry(self, path: str) -> Entry | None:
        """Looks up one object, and remembers its version. Returns None when the listing confirms that it is missing."""
        with _refusing():
            found = await self._objects.head(path)
            if found is None and await self._objects.first_key(path) == located(path)["Key"]:
                raise Refused("the bucket lists it, but a request for it finds nothing. Check endpoint")
        if found is None:
            return None
        self._listed[path] = _entry(path.rpartition("/")[2], found.get("ContentLength", 0), found)
        return self._listed[path]

    async def real_folder(self, folder: str, /) -> str:
        return folder

    async def size(self, path: str, /) -> int | None:
        with _refusing():
            found = await self._objects.head(path)
        if found is None:
            return None
        self._check_version(path, found)
        return int(found.get("ContentLength", 0))

    async def download(self, path: str, sink: Sink, /) -> None:
        with _refusing():
            response = await self._objects.service.download(sink, **located(path), **self._condition(path))
        self._check_version(path, response)
        self.read[path] = {name: response[name] for name in _STORED_WITH_OBJECT if name in response}

    async def upload(self, path: str, chunks: AsyncIterator[bytes], offset: int = 0, /) -> None:
        with _refusing():
            await self._objects.write(path, chunks, 0, {}, self._objects.service.call)

    async def rename(self, path: str, new_path: str, /) -> None:
        with _refusing():
            await self._objects.copy(path, new_path, self._listed[path].size, self._condition(path).get("IfMatch", ""))
        if await self.size(path) is not None:
            await self.remove(path)

    replace = rename

    async def remove(self, path: str, /) -> None:
        """Deletes an object, on the condition that it still has the listed version.

        Call `size` first, which protects a newer version on a server that ignores the condition.
        """
        with _refusing():
            await self._objects.conditionally("delete_object", self._condition(path), **located(path))

    async def make_folder(self, path: str, /) -> None:
        """Does nothing: a folder exists by the keys that begin with it."""

    async def _pages(self, bucket: str, prefix: str) -> AsyncIterator[Response]:
        """Yields the pages of a folder's listing. A page may be short or empty and still not be the last one."""
        following: dict[str, str] = {}
        while True:
            page = await self._objects.service.call(
                "list_objects_v2", Bucket=bucket, Prefix=prefix, Delimiter="/", **following
            )
            if "IsTruncated" not in page:
                raise Unavailable(f"the answer of {self._objects.service.place} is not the listing of a bucket")
            yield page
            if not page["IsTruncated"]:
                return
            if (token := page.get("NextContinuationToken")) in (None, "", following.get("ContinuationToken")):
                raise Unavailable(f"{self._objects.service.place} cuts the listing off, and names no next page")
            following = {"ContinuationToken": str(token)}

    def _condition(self, path: str) -> dict[str, str]:
        """Returns the request parameter that restricts a request to the listed version of an object."""
        listed = self._listed.get(path)
        return {"IfMatch": f'"{listed.version}"'} if listed is not None and listed.version else {}

    def _check_version(self, path: str, response: Response) -> None:
        listed = self._listed.get(path)
        etag = _etag(response)
        if listed is not None and listed.version and etag and etag != listed.version:
            raise Changed("it has changed since it was listed")


@contextmanager
def _refusing() -> Iterator[None]:
    """Translates the errors of an S3 request for one object to those of a file session.

    An error response concerns only that object, and becomes Changed or Refused. Any other failure becomes OSError.
    """
    try:
        yield
    except (ServiceError, Unauthorized) as error:
        is_changed = has_status(error, 409, 412) or (isinstance(error, ServiceError) and error.name == "NoSuchKey")
        raise (Changed if is_changed else Refused)(str(error)) from error
    except DeliveryError as error:
        raise OSError(str(error)) from error


def _files_by_path(folder: str, entries: list[Entry]) -> dict[str, Entry]:
    return {f"{folder}/{entry.name}": entry for entry in entries if not entry.is_folder}


def _etag(response: Response) -> str:
    return str(response.get("ETag", "")).strip('"')


def _entry(name: str, size: int, response: Response) -> Entry:
    """Builds the entry for an object. Its time has whole seconds, like the header of a single object."""
    modified: Any = response.get("LastModified")
    return Entry(name, size, int(modified.timestamp()) if modified else 0, version=_etag(response))


def _entries(page: Response, prefix: str) -> Iterator[Entry]:
    """Yields the objects and subfolders in one page of a listing.

    The key that is the prefix itself only stands for the folder.
    """
    for item in page.get("Contents", ()):
        name = item.get("Key", "").removeprefix(prefix)
        if name and "/" not in name:
            yield _entry(name, item.get("Size", 0), item)
        elif name.endswith("/") and name.count("/") == 1:
            continue
        elif name:
            yield Entry("", problem=f"the server lists {name[:100]!r}, which is in a subfolder")
    for item in page.get("CommonPrefixes", ()):
        name = item.get("Prefix", "").removeprefix(prefix).removesuffix("/")
        yield Entry(name, is_folder=True) if name else Entry("", problem='keys with "//" are not read')
