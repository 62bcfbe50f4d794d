"""The source `s3`: the source for remote files on a bucket. It lists a folder, or reads notifications."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from esb_plugins.adapters.aws.options import AwsOptions, place_of, remotes_of
from esb_plugins.adapters.aws.s3_content import DescribingAccept
from esb_plugins.adapters.aws.s3_notifications import NotifiedSource
from esb_plugins.adapters.aws.s3_objects import (
    BucketOptions,
    check_bucket,
    folder_of,
    open_objects,
    probe_bucket,
)
from esb_plugins.adapters.aws.s3_session import S3Session
from esb_plugins.adapters.aws.sqs_leases import open_leases
from esb_plugins.adapters.aws.sqs_queue import check_queue, probe_queue, queue_place
from esb_plugins.adapters.remote_files import options as file_options
from esb_plugins.adapters.remote_files import source as file_source
from esb_plugins.adapters.remote_files.address import Address
from esb_plugins.adapters.remote_files.session import Session
from esb_plugins.file_kit.archives import Unpack
from esb_plugins.file_kit.file_order import Order
from esb_plugins.file_kit.source_rules import After
from msgspec import Struct
from msgspec.structs import replace

from esb import Accept, Context, Duration, Location, OptionError, Remote, Size, Source


class S3SourceOptions(BucketOptions, frozen=True, kw_only=True):
    """The options of the source `s3`.

    The time of an object has whole seconds. So after `settled`, a later upload of the same content has another time.
    """

    match: str | tuple[str, ...] = "*"
    settled: Duration = Duration(1)
    order: Order = "path"
    trigger: str | None = None
    recursive: bool = False
    unpack: bool | Unpack = False
    after: After = "move"
    done: str = "done"
    bad: str = "bad"
    max_size: Size = Size(10_000_000_000)
    notifications: str | None = None


def _as_file_options(options: S3SourceOptions) -> file_options.ObjectSourceOptions:
    names = ("url", "match", "settled", "order", "trigger", "recursive", "unpack", "after", "done", "bad", "max_size")
    address = Address("s3", "", str(place_of("s3", options)), 0, folder_of(options))
    return file_options.ObjectSourceOptions(address=address, **{name: getattr(options, name) for name in names})


def _queue_options(options: S3SourceOptions) -> AwsOptions:
    """Returns the options for reaching the queue of `notifications`.

    `endpoint` is that of the bucket, so it is dropped for a queue that is given as a URL.
    """
    return replace(options, endpoint=None) if "/" in (options.notifications or "") else options


def check_options(options: S3SourceOptions) -> None:
    """Raises OptionError for invalid options, and for a `trigger` or `order` that the source cannot follow."""
    check_bucket(options)
    file_options.check_options(_as_file_options(options))
    if options.trigger is not None and (options.after != "leave" or options.notifications is not None):
        hint = 'write after = "leave" and no notifications, or leave trigger out: a single object is always complete'
        raise OptionError("trigger", "a trigger is possible only where objects stay and are listed", hint)
    if options.notifications is not None:
        check_queue("notifications", options.notifications, _queue_options(options))
        if options.order != "path":
            raise OptionError(
                "order", "notifications come in no order, so order has no effect", "leave out one of them"
            )


def calls(options: S3SourceOptions, context: Context) -> list[Remote]:
    """Returns the hosts that the source connects to: the bucket, the proxy, and the queue of `notifications`."""
    found = remotes_of(place_of("s3", options), options)
    if options.notifications is not None:
        queue = remotes_of(queue_place(options.notifications, _queue_options(options)), options)[0]
        found.append(replace(queue, option="notifications"))
    return found


def exclusive_names(options: S3SourceOptions) -> list[str]:
    place = place_of("s3", options)
    return [f"at {place} {name}" for name in file_options.exclusive_names(_as_file_options(options))]


async def probe(options: S3SourceOptions, context: Context) -> str:
    found = await probe_bucket(options, context)
    if options.notifications is None:
        return found
    return f"{found}; {await probe_queue(options.notifications, _queue_options(options), context)}"


async def real_location(options: S3SourceOptions, context: Context) -> Location:
    return Location(str(place_of("s3", options)), folder_of(options))


class S3Source(Struct, frozen=True):
    """Runs the source `files`, which lists or is notified, and adds the metadata of each object to its message."""

    files: Source
    session: S3Session
    max_size: Size
    context: Context

    async def run(self, accept: Accept, /) -> None:
        await self.files.run(DescribingAccept(accept, self.session, self.max_size, self.context))


@asynccontextmanager
async def open_source(options: S3SourceOptions, context: Context) -> AsyncIterator[Source]:
    async def begin_poll() -> Session:
        return session

    rules = _as_file_options(options)
    queue = options.notifications
    async with (
        open_objects(options, context) as objects,
        file_source.open_source(rules, begin_poll, context, lambda earlier, home: folder_of(earlier)) as listing,
    ):
        session = S3Session(objects, rules.address.folder)
        if queue is None:
            context.count_connections(1)
            try:
                yield S3Source(listing, session, options.max_size, context)
            finally:
                context.count_connections(-1)
        else:
            notified = NotifiedSource(
                rules, session, lambda: open_leases(queue, _queue_options(options), context), context
            )
            yield S3Source(notified, session, options.max_size, context)
