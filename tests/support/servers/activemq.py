"""ActiveMQ Classic on the loopback, with STOMP and OpenWire. It takes any login."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.ports import free_port
from support.servers.artemis import PASSWORD, SENDER, USER
from support.servers.catalog import DOWNLOADS
from support.servers.java import JAVA
from support.waiting import block_until

COMMAND = (*JAVA, "-Dlog4j2.disableJmx=true", "-Dfile.encoding=UTF-8", "-cp", f"{DOWNLOADS}/activemq/lib/*")


class Classic:
    def __init__(self) -> None:
        self.port = free_port()
        self.url = f"stomp://127.0.0.1:{self.port}"
        self.jms_url = f"tcp://127.0.0.1:{free_port()}"

    def send_each_kind(self) -> None:
        """Fills the queues `jms.*` of JmsSender.java."""
        arguments = (self.jms_url, f"{self.jms_url}?jms.useCompression=true", USER, PASSWORD)
        subprocess.run([*COMMAND, SENDER, *arguments], timeout=300, check=True)


@contextmanager
def running_classic(folder: Path) -> Iterator[Classic]:
    server, output = Classic(), folder / "output"
    command = [*COMMAND, Path(__file__).with_name("ClassicBroker.java"), server.url, server.jms_url]
    with output.open("wb") as log, subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as process:
        try:
            block_until(lambda: process.poll() is not None or b"the broker serves" in output.read_bytes(), seconds=300)
            assert process.poll() is None, output.read_text()
            yield server
        finally:
            process.kill()
