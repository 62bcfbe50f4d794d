"""The option `notifications` of the source `s3`: reads the objects that the messages of a queue announce."""

import re
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, suppress
from posixpath import dirname
from typing import Any, Final
from urllib.parse import unquote_plus

import msgspec
from esb_plugins.adapters.aws.batches import MAX_ENTRIES
from esb_plugins.adapters.aws.s3_session import S3Session
from esb_plugins.adapters.aws.sqs_leases import Leases, SqsMessage
from esb_plugins.adapters.aws.sqs_source import to_incoming
from esb_plugins.adapters.remote_files.disposal import Disposal
from esb_plugins.adapters.remote_files.download import Download
from esb_plugins.adapters.remote_files.handover import Handover
from esb_plugins.adapters.remote_files.options import ObjectSourceOptions
from esb_plugins.adapters.remote_files.problems import Problems
from esb_plugins.adapters.remote_files.remote_file import RemoteFile
from esb_plugins.adapters.remote_files.session import Refused
from esb_plugins.file_kit.file_names import matches
from msgspec.structs import replace

from esb import Accept, Context, DeliveryError, OverLimit, Problem, Refusal, StoreError, describe, one_line

RETRY_DELAY_S: Final = 1.0
RECONNECT_DELAY_S: Final = 5.0
PROBLEM_LIFETIME_S: Final = 900.0
"""A problem is shown for so long, unless its notification comes again and succeeds."""
MAX_REMEMBERED_PATHS: Final = 10_000
_OTHER_RECORDS: Final = frozenset(
    {
        "BucketCreated",
        "BucketRemoved",
        "IntelligentTiering",
        "LifecycleExpiration",
        "LifecycleTransition",
        "MultipartUpload",
        "ObjectAccessed",
        "ObjectAcl",
        "ObjectAnnotation",
        "ObjectLifecycle",
        "ObjectRemoved",
        "ObjectRestore",
        "ObjectRetention",
        "ObjectTagging",
        "ObjectTransition",
        "ReducedRedundancyLostObject",
        "Replication",
        "Scanner",
    }
)
"""The kinds of events of S3, MinIO and Ceph that announce no new object."""
_OTHER_EVENTS: Final = frozenset(
    {
        "Object ACL Updated",
        "Object Access Tier Changed",
        "Object Annotation Created",
        "Object Annotation Removed",
        "Object Deleted",
        "Object Restore Completed",
        "Object Restore Expired",
        "Object Restore Initiated",
        "Object Retention Updated",
        "Object Storage Class Changed",
        "Object Tags Added",
        "Object Tags Deleted",
    }
)
"""The same in EventBridge."""


class UnknownEvent(ValueError):
    """A notification has an unknown kind of event, so it is not clear whether it announces a new object."""

    def __init__(self, kind: str) -> None:
        super().__init__(f'the kind of event "{one_line(kind)}" is not known')


def announced_paths(body: str) -> list[str]:
    """The new objects in a notification of S3, also inside one of SNS or as an event of EventBridge. Raises ValueError
    for any other text, and for an unknown kind of event."""
    try:
        return _paths(msgspec.json.decode(body))
    except UnknownEvent:
        raise
    except AttributeError, KeyError, RecursionError, TypeError, ValueError:
        raise ValueError("it is no notification of S3") from None


def _paths(notification: Any) -> list[str]:
    if notification.get("Type") == "Notification":
        return _paths(msgspec.json.decode(notification["Message"]))
    if notification.get("Event") == "s3:TestEvent":
        return []
    if notification.get("source") == "aws.s3":
        if (kind := notification["detail-type"]) in _OTHER_EVENTS:
            return []
        if kind != "Object Created":
            raise UnknownEvent(str(kind))
        bucket = notification["detail"]["bucket"]["name"]
        key = notification["detail"]["object"]["key"]
        return [f"/{bucket}/{spelling}" for spelling in dict.fromkeys([unquote_plus(key), key])]  # both occur
    if not notification["Records"]:
        raise ValueError("no records")
    created = [record["s3"] for record in notification["Records"] if _is_creation(record["eventName"])]
    return [f"/{item['bucket']['name']}/{unquote_plus(item['object']['key'])}" for item in created]


def _is_creation(event: str) -> bool:
    kind = event.removeprefix("s3:").partition(":")[0]
    if kind != "ObjectCreated" and kind not in _OTHER_RECORDS:
        raise UnknownEvent(event)
    return kind == "ObjectCreated"


class _WaitingObject(msgspec.Struct, frozen=True):
    """An object that is stored, and whose steps wait for another system. Its `handover` reports to `problems`."""

    handover: Handover
    problems: Problems


class NotifiedSource:
    """Reads the S3 objects that the notifications in an SQS queue announce.

    A notification is deleted when its objects are stored. One with a problem comes again after its visibility timeout,
    and holds up no other. One whose objects wait for their steps is kept, so that they still move after a restart.
    """

    def __init__(
        self,
        options: ObjectSourceOptions,
        session: S3Session,
        connect: Callable[[], AbstractAsyncContextManager[Leases]],
        context: Context,
    ) -> None:
        self._options = options
        self._root = options.address.folder
        self._session = session
        self._connect = connect
        self._context = context
        self._log = context.logger("aws")
        self._disposal = Disposal(options, context)
        self._problems: dict[str, tuple[float, str]] = {}
        self._stored: deque[str] = deque(maxlen=MAX_REMEMBERED_PATHS)
        self._gone = 0
        self._waiting: dict[str, tuple[SqsMessage, list[_WaitingObject]]] = {}

    async def run(self, accept: Accept, /) -> None:
        while True:
            try:
                await self._session.check_bucket()
                async with self._connect() as leases:
                    await self._read_queue(leases, accept)
            except (DeliveryError, OSError) as error:
                code = error.code if isinstance(error, DeliveryError) else "D411"
                self._context.health(
                    "down", f"the notifications of {self._options.address}: {describe(error)}", code=code
                )
            await self._context.clock.sleep(RECONNECT_DELAY_S)

    async def _read_queue(self, leases: Leases, accept: Accept) -> None:
        """Reads notifications until it raises DeliveryError or OSError. The waiting ones then come again."""
        try:
            while leases.lost is None:
                lack = await leases.lack_of_room()
                self._report(lack or leases.problem)
                await self._disposal.recheck_bad(self._session)
                await self._finish_waiting(leases, accept)
                if not lack:
                    await self._read(leases, await leases.receive(MAX_ENTRIES), accept)
            raise leases.lost
        finally:
            for message_id in list(self._waiting):
                await self._stop_waiting(message_id)

    async def _stop_waiting(self, message_id: str) -> None:
        _, objects = self._waiting.pop(message_id, (None, []))
        for item in objects:
            await item.handover.waiting.close()

    async def _finish_waiting(self, leases: Leases, accept: Accept) -> None:
        """Moves the waiting objects whose steps have ended, and deletes their notifications.

        A notification whose objects cannot be moved in this way is read again.
        """
        for message_id, (message, objects) in list(self._waiting.items()):
            if all(item.handover.waiting.list_ready() for item in objects):
                are_finished = [await self._finish_object(item) for item in objects]
                del self._waiting[message_id]
                await (leases.delete([message]) if all(are_finished) else self._read(leases, [message], accept))

    async def _finish_object(self, item: _WaitingObject) -> bool:
        """Moves a waiting object unless it is gone or replaced. Returns whether nothing is left to do."""
        [file] = item.handover.waiting.list_ready()
        self._session.forget()
        with suppress(Refused, Refusal, StoreError):
            entry = await self._session.entry(file.path)
            if entry is None or RemoteFile.of(file.folder, entry) != file:
                return True
            return await item.handover.finish_waiting(self._session, file) and not item.problems.found
        return False

    def _report(self, wait: str) -> None:
        """Sets the health of the source from the reason for a wait, and the first problem that has not expired."""
        oldest = self._context.clock.now() - PROBLEM_LIFETIME_S
        self._problems = {name: problem for name, problem in self._problems.items() if problem[0] > oldest}
        first = next((text for _, text in self._problems.values()), "")
        reason = "; ".join(filter(None, (wait, first)))
        self._context.health("degraded" if reason else "up", reason)

    async def _read(self, leases: Leases, messages: Sequence[SqsMessage], accept: Accept) -> None:
        finished: list[SqsMessage] = []
        for message in messages:
            if problems := await self._store_when_possible(leases, message, finished, accept):
                self._problems[message["MessageId"]] = (self._context.clock.now(), problems[0])
                await self._stop_waiting(message["MessageId"])
                leases.abandon(message)
            else:
                self._problems.pop(message["MessageId"], None)
                if message["MessageId"] not in self._waiting:
                    finished.append(message)
        await leases.delete(finished)

    async def _store_when_possible(
        self, leases: Leases, message: SqsMessage, finished: list[SqsMessage], accept: Accept
    ) -> list[str]:
        """Stores the objects of a notification, and retries while the bus is full or the bucket fails.

        Returns the problems. The notification is kept meanwhile, because the queue counts each return. The `finished`
        notifications are deleted before a wait. A notification that has returned before passes a full backlog, and at
        its second return also the `limit` of the source.
        """
        is_urgent = leases.returns_of(message) > bool(self._context.accepted_format().limit_policies)
        while True:
            try:
                return await self._store(leases.queue.name, message, accept, is_urgent)
            except DeliveryError as error:
                self._context.health(
                    "down", f"a notification waits for {self._options.address}: {error}", code=error.code
                )
                pause_s = RECONNECT_DELAY_S
            except (Refusal, StoreError) as error:
                self._report("" if isinstance(error, OverLimit) else f"the source waits for room: {error}")
                pause_s = max(RETRY_DELAY_S, getattr(error, "retry_after", 0))
            await leases.delete(finished)
            await self._context.clock.sleep(pause_s)

    async def _store(self, queue: str, message: SqsMessage, accept: Accept, is_urgent: bool) -> list[str]:
        """Stores the objects that one notification announces, and returns the problems.

        A message that is not understood is quarantined. Raises DeliveryError while the whole bucket fails.
        """
        try:
            paths = announced_paths(message["Body"])
        except ValueError as error:
            return await _quarantine(queue, message, str(error), accept)
        problems = Problems()
        gone = []
        for path in paths:
            if not self._reads(path):
                self._log.info("%s was announced, and is not for this source", one_line(path, len(path)))
                continue
            try:
                if not await self._store_object(message, path, problems, accept, is_urgent):
                    gone.append(path)
            except (Refused, OSError) as error:
                problems.add(path, f"cannot be read: {describe(error)}")
        if problems.found:
            await self._session.check_bucket()  # an outage is no problem of this notification
            return problems.found
        self._count_gone(gone)
        reason = next(filter(None, map(self._why_unreadable, paths)), "")
        return await _quarantine(queue, message, reason, accept) if reason else []

    def _why_unreadable(self, path: str) -> str:
        """The reason why an announced object is out of reach, unless the options of the source leave it out."""
        if not path.startswith(f"{self._session.home}/"):
            return f"it announces {one_line(path, 200)}, and the source reads the bucket {self._session.home[1:]}"
        if "//" in path and self._reads(re.sub("//+", "/", path)):
            return f'it announces {one_line(path, 200)}, and keys with "//" are not read'
        return ""

    def _count_gone(self, paths: list[str]) -> None:
        """Counts and reports announced objects that no longer exist.

        An object that this source has just stored is not missed. The two spellings of a key count once.
        """
        for path in paths:
            decoded = unquote_plus(path)
            if path in self._stored or decoded in self._stored or (decoded != path and decoded in paths):
                continue
            self._gone += 1
            self._log.warning("%s was announced, and is gone", one_line(path, len(path)))
            text = f"announced objects that were gone: {self._gone} since the start, the last is {one_line(path, 200)}"
            self._problems[""] = (self._context.clock.now(), text)

    def _reads(self, path: str) -> bool:
        """Whether the folder, `recursive` and `match` of the source include this object."""
        options = self._options
        folder, _, name = path.rpartition("/")
        if not f"{folder}/".startswith(f"{self._root}/") or "//" in path or not name:
            return False
        while folder != self._root:
            is_own = options.moves and self._disposal.is_own_folder(folder, dirname(folder), self._session.home)
            if is_own or not options.recursive or folder.rpartition("/")[2].startswith("."):
                return False
            folder = dirname(folder)
        return matches(name, options.match)

    async def _store_object(
        self, message: SqsMessage, path: str, problems: Problems, accept: Accept, is_urgent: bool
    ) -> bool:
        """Downloads and stores one object. Returns False if it does not exist.

        The id of its message recognises a second notification.
        """
        options = self._options
        session = self._session
        session.forget()
        if (entry := await session.entry(path)) is None:
            return False
        if entry.size > options.max_size:
            raise Refused(f"it has {entry.size} bytes, and max_size is {options.max_size}")
        if options.moves:
            age_s = self._context.clock.now() - entry.mtime
            if 0 <= age_s < options.settled_s:
                await self._context.clock.sleep(options.settled_s - age_s)
        with ExitStack() as spools:
            file = RemoteFile.of(dirname(path), entry)
            download = Download(file, spools, self._context, options)
            fetched = await download.fetch(session, self._root, lambda sha256: file.key.hex())
            fetched = replace(fetched, message=replace(fetched.message, urgent=is_urgent))
            handover = Handover(options, self._context, self._disposal, problems)
            await handover.store(session, [fetched], accept)
        if handover.waiting:
            _, objects = self._waiting.setdefault(message["MessageId"], (message, []))
            objects.append(_WaitingObject(handover, problems))
        self._stored.extend({path, unquote_plus(path)})
        return True


async def _quarantine(queue: str, message: SqsMessage, reason: str, accept: Accept) -> list[str]:
    """Stores a message of the queue as invalid, with this reason. Returns a problem if it was not stored.

    Raises Refusal or StoreError.
    """
    invalid = replace(to_incoming(queue, message), can_reject=False, problem=Problem("M960", reason))
    [outcome] = await accept.many([invalid])
    if isinstance(outcome, Refusal | StoreError):
        raise outcome
    return [f"a message of {queue} is not stored: {outcome}"] if isinstance(outcome, Exception) else []
