"""`s3` against aiobotocore, at SeaweedFS. A sender looks for the key and writes on the condition that it is free. A
receiver lists, downloads, commits each group of objects to SQLite, compares the ETag and deletes. The source has a
real bus."""

import tempfile
import time
from contextlib import suppress
from itertools import count as numbers
from pathlib import Path
from typing import Any

from adapter_cases._rates import rate
from adapter_cases.sqs import BODY, SINK, durable_table, stored_rate
from botocore.exceptions import ClientError
from esb_plugins.adapters.aws.components import S3_TARGET
from support.aws_peers import delivery, opened
from support.servers.seaweedfs import running_seaweedfs


async def bare_send(s3: Any, bucket: str, key: str) -> None:
    with suppress(ClientError):
        await s3.head_object(Bucket=bucket, Key=key)
    await s3.put_object(Bucket=bucket, Key=key, Body=BODY, IfNoneMatch="*")


async def bare_receive(s3: Any, bucket: str, folder: Path, count: int) -> float:
    with durable_table(folder) as commit:
        begun = time.perf_counter()
        while listed := (await s3.list_objects_v2(Bucket=bucket, Prefix="bare/", MaxKeys=64)).get("Contents"):
            places = [{"Bucket": bucket, "Key": item["Key"], "IfMatch": item["ETag"]} for item in listed]
            commit([await (await s3.get_object(**place))["Body"].read() for place in places])
            for place in places:
                await s3.head_object(**place)
                await s3.delete_object(**place)
        return count / (time.perf_counter() - begun)


async def measure(count: int) -> dict[str, tuple[float, float]]:
    async def is_empty() -> bool:
        return not (await s3.list_objects_v2(Bucket=bucket, Prefix="ours/", MaxKeys=1)).get("Contents")

    names = map(str, numbers())
    with tempfile.TemporaryDirectory() as name, running_seaweedfs(folder := Path(name)) as server:
        bucket = await server.new_bucket()
        async with opened(S3_TARGET, server.endpoint, url=f"s3://{bucket}/ours") as target, server.client("s3") as s3:
            await rate(count, lambda: bare_send(s3, bucket, f"first/{next(names)}"))  # a new server is slow
            sent = await rate(count, lambda: target.deliver(delivery(BODY, values={"name": next(names)})))
            bare_sent = await rate(count, lambda: bare_send(s3, bucket, f"bare/{next(names)}"))
            source = f's3 = "s3://{bucket}/ours", after = "delete", settled = "0s", {server.access()}'
            received = await stored_rate(folder, server.secrets(folder) + SINK.format(source), count + 1, is_empty)
            bare_received = await bare_receive(s3, bucket, folder, count + 1)
    return {"send": (sent, bare_sent), "in, stored, deleted": (received, bare_received)}
