"""Checks the name or URL of an SQS queue, and asks for its URL, attributes and length."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import urlsplit

from esb_plugins.adapters.aws.opening import open_service
from esb_plugins.adapters.aws.options import AwsOptions, Place, check_access, check_url, place_of
from esb_plugins.adapters.aws.service import Service, ServiceError

from esb import Context, Lag, OptionError, Unavailable

ID_ATTRIBUTE: Final = "esb-delivery-id"
_NAME: Final = re.compile(r"[\w-]{1,80}|[\w-]{1,75}\.fifo", re.ASCII)
_HINT: Final = 'write the name of the queue, or its URL: "https://sqs.REGION.amazonaws.com/ACCOUNT/NAME"'
_COUNTS: Final = ("ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible")


def queue_name(queue: str) -> str:
    return queue.rpartition("/")[2]


def is_fifo(queue: str) -> bool:
    return queue.endswith(".fifo")


def queue_place(queue: str, options: AwsOptions) -> Place:
    """Returns the region and the endpoint of a queue that is given by name or URL. Raises OptionError."""
    parts = urlsplit(queue)
    return place_of("sqs", options, f"{parts.scheme}://{parts.netloc}" if parts.netloc else None)


def check_queue(option: str, queue: str, options: AwsOptions) -> None:
    """Raises OptionError for an invalid name or URL of a queue, and for an invalid login or region."""
    if "/" in queue:
        check_url(option, queue, _HINT)
    if not _NAME.fullmatch(queue_name(queue)) or queue.count("/") == 2:
        raise OptionError(option, "this is not the name or URL of a queue", _HINT)
    check_access(options)
    queue_place(queue, options)


class Queue:
    """An SQS queue, whose URL and attributes can be asked for. Each method raises DeliveryError."""

    def __init__(self, service: Service, queue: str) -> None:
        self.service = service
        self.name = queue_name(queue)
        self.url = queue if "/" in queue else ""

    async def find(self) -> None:
        """Asks the service for the URL of the queue, unless `url` is known already."""
        if not self.url:
            self.url = (await self.service.call("get_queue_url", QueueName=self.name)).get("QueueUrl", "")
        if not self.url:
            raise ServiceError(f'{self.service.place} names no URL for "{self.name}"', "QueueDoesNotExist", 200)

    async def attributes(self, *names: str) -> dict[str, str]:
        """The values of those attributes that the queue has."""
        await self.find()
        response = await self.service.call("get_queue_attributes", QueueUrl=self.url, AttributeNames=list(names))
        return dict(response.get("Attributes", {}))

    async def numbers(self, *names: str) -> list[int]:
        """The values of attributes that are numbers."""
        found = await self.attributes(*names)
        try:
            return [int(found[name]) for name in names]
        except KeyError, ValueError:
            raise Unavailable(f"{self.service.place} does not name the {names[0]} of the queue") from None


@asynccontextmanager
async def open_queue(queue: str, options: AwsOptions, context: Context) -> AsyncIterator[Queue]:
    async with open_service(queue_place(queue, options), options, context) as service:
        yield Queue(service, queue)


async def queue_lag(name: str, options: AwsOptions, context: Context) -> Lag:
    """The messages that are ready, and those that are received and not deleted."""
    async with open_queue(name, options, context) as queue:
        return Lag(messages=sum(await queue.numbers(*_COUNTS)))


async def probe_queue(name: str, options: AwsOptions, context: Context) -> str:
    lag = await queue_lag(name, options, context)
    return f'the queue "{queue_name(name)}" is there, with about {lag.messages} messages'
