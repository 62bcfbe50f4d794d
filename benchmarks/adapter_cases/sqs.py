"""`sqs` against aiobotocore, in batches of ten. The queue is scripted and runs in this process: moto would be the limit
for both sides. The source has a real bus; the library's side commits each batch to SQLite before it deletes it. A run
has five times `count` messages."""

import sqlite3
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

from adapter_cases._rates import rate
from esb_plugins.adapters.aws.components import SQS_TARGET
from support.amqp_bus import running
from support.aws_peers import delivery, opened, scripted
from support.servers.moto import AwsServer
from support.waiting import until

BODY = b'{"order":"A-1","note":"%b"}' % (b"x" * 1000)
SINK = """[route.in]
from = {{ {} }}
to = ["sink"]
[target.sink]
memory = "sink"
paused = "only the way in is measured"
"""


@contextmanager
def durable_table(folder: Path) -> Iterator[Callable[[list[Any]], None]]:
    def commit(bodies: list[Any]) -> None:
        with database:
            database.executemany("INSERT INTO message VALUES (?)", [(body,) for body in bodies])

    with closing(sqlite3.connect(folder / "bare.db")) as database:
        database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE message (body)")
        yield commit


async def stored_rate(folder: Path, text: str, count: int, is_done: Callable[[], Awaitable[bool] | bool]) -> float:
    """Counts from the start of the bus."""
    async with running(folder, text):
        begun = time.perf_counter()
        await until(is_done, pause=0.1)
        return count / (time.perf_counter() - begun)


def receiving(count: int) -> Callable[[Any], Any]:
    messages = ({"MessageId": f"{at}", "ReceiptHandle": f"{at}", "Body": BODY.decode()} for at in range(count))
    return lambda request: {"Messages": list(islice(messages, 10))}


async def bare_receive(sqs: Any, url: str, folder: Path, count: int) -> float:
    with durable_table(folder) as commit:
        begun = time.perf_counter()
        while messages := (await sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)).get("Messages"):
            commit([message["Body"] for message in messages])
            entries = [{"Id": item["MessageId"], "ReceiptHandle": item["ReceiptHandle"]} for item in messages]
            assert not (await sqs.delete_message_batch(QueueUrl=url, Entries=entries)).get("Failed")
        return count / (time.perf_counter() - begun)


async def measure(count: int) -> dict[str, tuple[float, float]]:
    def is_deleted() -> bool:
        return sum(request.operation == "DeleteMessageBatch" for request in peer.requests) >= batches

    batches = count // 2
    attributes = {name: {"DataType": "String", "StringValue": "1"} for name in ("esb-delivery-id", "esb-hops")}
    entries = [{"Id": str(at), "MessageBody": BODY.decode(), "MessageAttributes": attributes} for at in range(10)]
    with tempfile.TemporaryDirectory() as name:
        async with scripted(ReceiveMessage=receiving(10 * batches)) as peer:
            server, folder, url = AwsServer(int(peer.endpoint.rpartition(":")[2])), Path(name), f"{peer.endpoint}/1/q"
            async with opened(SQS_TARGET, peer.endpoint, queue=url) as target, server.client("sqs") as sqs:
                sent = await rate(batches, lambda: target.deliver_many([delivery(BODY) for _ in range(10)]))
                bare_sent = await rate(batches, lambda: sqs.send_message_batch(QueueUrl=url, Entries=entries))
                text = server.secrets(folder) + SINK.format(f'sqs = "{url}", {server.access()}')
                received = await stored_rate(folder, text, 10 * batches, is_deleted)
                peer.handlers["ReceiveMessage"] = receiving(10 * batches)
                bare_received = await bare_receive(sqs, url, folder, 10 * batches)
    return {"send": (10 * sent, 10 * bare_sent), "in, stored, deleted": (received, bare_received)}
