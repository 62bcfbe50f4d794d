"""The S3 server of SeaweedFS on the loopback, without telemetry. It checks the keys."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.servers.moto import ACCESS_KEY, SECRET_KEY, AwsServer, serving


@contextlib.contextmanager
def running_seaweedfs(folder: Path) -> Iterator[AwsServer]:
    keys = {"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}
    user = {"name": "esb", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List", "Tagging"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    ports = {
        f"{part}.port{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
    }
    command = [
        str(DOWNLOADS / "seaweedfs" / "weed"), "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
        "-master.peers=none", "-master.telemetry=false",
        "-master.volumeSizeLimitMB=64", "-volume.max=1000", "-s3", "-s3.port.iceberg=0",
        f"-s3.config={folder}/s3.json", *(f"-{name}={port}" for name, port in ports.items()),
    ]  # fmt: skip
    with serving(command, ports["s3.port"], folder, {"WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"}):
        yield AwsServer(ports["s3.port"])
