"""moto on the loopback: SQS, EventBridge and S3. It keeps everything in memory, so a restart would lose the queues; for
an outage put a `FaultProxy` before it."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import uuid
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from functools import cache
from itertools import batched
from pathlib import Path
from typing import Any

from msgspec import Struct
from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.waiting import block_until

ACCESS_KEY, SECRET_KEY, REGION = "test-only-access", "test-only-secret", "us-east-1"


class AwsServer(Struct, frozen=True):
    """A server with the interface of AWS, and its use by another system."""

    port: int

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def access(self, port: int | None = None, separator: str = ", ") -> str:
        """The options that lead to the server, or to a proxy's `port`. They need the section of `secrets`."""
        keys = ('access_key = "secret:aws-access"', 'secret_key = "secret:aws-secret"')
        return separator.join([f'endpoint = "http://127.0.0.1:{port or self.port}"', *keys])

    @staticmethod
    def secrets(folder: Path) -> str:
        """Writes the keys into the folder of a configuration, and returns its section `[secrets]`."""
        for name, key in (("aws-access", ACCESS_KEY), ("aws-secret", SECRET_KEY)):
            (folder / name).write_text(key)
            (folder / name).chmod(0o600)
        return '[secrets]\naws-access = "file:aws-access"\naws-secret = "file:aws-secret"\n'

    @contextlib.asynccontextmanager
    async def client(self, service: str) -> AsyncIterator[Any]:
        """A client of aiobotocore for "sqs", "events" or "s3"."""
        from aiobotocore.config import AioConfig

        config = AioConfig(proxies={}, s3={"addressing_style": "path"}, request_checksum_calculation="when_required")
        async with _session().create_client(
            service, REGION, endpoint_url=self.endpoint, aws_access_key_id=ACCESS_KEY, aws_secret_access_key=SECRET_KEY,
            verify=False, config=config,
        ) as client:  # fmt: skip
            yield client

    async def new_bucket(self) -> str:
        async with self.client("s3") as s3:
            await s3.create_bucket(Bucket=(name := f"b{uuid.uuid4().hex[:12]}"))
        return name


class Moto(AwsServer, frozen=True):
    def url(self, queue: str) -> str:
        return f"{self.endpoint}/123456789012/{queue}"

    async def new_queue(self, *, fifo: bool = False, visibility_s: int = 30, max_receives: int = 0) -> str:
        """Returns the name. After `max_receives` a message moves to a dead-letter queue."""
        name = f"q{uuid.uuid4().hex[:12]}" + ".fifo" * fifo
        attributes = {"VisibilityTimeout": str(visibility_s)} | ({"FifoQueue": "true"} if fifo else {})
        if max_receives:
            dead = f"arn:aws:sqs:{REGION}:123456789012:{await self.new_queue(fifo=fifo)}"
            attributes["RedrivePolicy"] = json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": max_receives})
        async with self.client("sqs") as sqs:
            await sqs.create_queue(QueueName=name, Attributes=attributes)
        return name

    async def send(self, queue: str, *bodies: str, **fields: Any) -> None:
        """`fields` are those of each entry, such as MessageGroupId."""
        async with self.client("sqs") as sqs:
            for batch in batched(bodies, 10, strict=False):
                entries = [
                    {"Id": str(number), "MessageBody": body, **fields}
                    | ({"MessageDeduplicationId": uuid.uuid4().hex} if queue.endswith(".fifo") else {})
                    for number, body in enumerate(batch)
                ]
                assert not (await sqs.send_message_batch(QueueUrl=self.url(queue), Entries=entries)).get("Failed")

    async def take(self, queue: str) -> list[dict[str, Any]]:
        """Receives and deletes all visible messages."""
        taken: list[dict[str, Any]] = []
        asked = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"], "AttributeNames": ["All"]}
        async with self.client("sqs") as sqs:
            while messages := (await sqs.receive_message(QueueUrl=self.url(queue), **asked)).get("Messages"):
                entries = [{"Id": str(at), "ReceiptHandle": item["ReceiptHandle"]} for at, item in enumerate(messages)]
                await sqs.delete_message_batch(QueueUrl=self.url(queue), Entries=entries)
                taken += messages
        return taken

    async def count(self, queue: str) -> int:
        """The messages that are not deleted."""
        names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        async with self.client("sqs") as sqs:
            found = (await sqs.get_queue_attributes(QueueUrl=self.url(queue), AttributeNames=names))["Attributes"]
        return sum(int(found[name]) for name in names)


@cache
def _session() -> Any:
    """It reads neither the environment nor ~/.aws."""
    from aiobotocore.session import AioSession

    defaults = {name: (None, None, default, None) for name, (_, _, default, _) in AioSession.SESSION_VARIABLES.items()}
    return AioSession(defaults | dict.fromkeys(("config_file", "credentials_file"), (None, None, os.devnull, None)))


@contextlib.contextmanager
def serving(command: Sequence[str], port: int, folder: Path, environment: Mapping[str, str]) -> Iterator[None]:
    """Runs a server during the block, which begins when its port takes connections."""
    log = folder / "output"
    environment = {"PATH": os.defpath, "HOME": str(folder), "TMPDIR": str(folder), **environment}
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            cwd=folder,
            env=environment,
            process_group=0,
        )

    def is_listening() -> bool:
        assert process.poll() is None, f"{command[0]} ended: {log.read_text()}"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        block_until(is_listening, f"{command[0]} listens", seconds=180)
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@contextlib.contextmanager
def running_moto(folder: Path) -> Iterator[Moto]:
    port = free_port()
    command = [str(DOWNLOADS / "moto" / "bin" / "moto_server"), "-H", "127.0.0.1", "-p", str(port)]
    keys = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "AWS_EC2_METADATA_DISABLED": "true"}
    with serving(command, port, folder, keys):
        yield Moto(port)
