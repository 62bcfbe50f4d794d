"""Debian's mosquitto on the loopback, and clients of another system for it."""

import contextlib
import getpass
import queue
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from uuid import uuid4

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from support.ports import free_port
from support.waiting import TIMEOUT_S, block_until

CONFIGURATION = """user {user}
persistence true
persistence_location {folder}/
max_queued_messages 0
set_tcp_nodelay true
log_type error
log_type warning
log_type notice
log_type subscribe
log_type unsubscribe
allow_anonymous true
listener {port} 127.0.0.1
"""


class Mosquitto:
    """A broker that saves its sessions when it is stopped. `more` are further lines of its configuration."""

    def __init__(self, folder: Path, more: str = "") -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder, self.port = folder, free_port()
        self.url = f"mqtt://127.0.0.1:{self.port}"
        self._process: subprocess.Popen[bytes] | None = None
        text = CONFIGURATION.format(user=getpass.getuser(), folder=folder, port=self.port)
        replaced = {line.split()[0] for line in more.splitlines() if line.strip()} - {"listener"}
        kept = [line for line in text.splitlines() if line.split()[0] not in replaced]
        (folder / "mosquitto.conf").write_text("\n".join([*kept, more, ""]))

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            command = ["/usr/sbin/mosquitto", "-c", str(self.folder / "mosquitto.conf")]
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        block_until(self._is_listening, "mosquitto listens", pause=0.01)

    def stop(self, *, kill: bool = False) -> None:
        """A kill loses everything since the last stop: mosquitto acknowledges a message before it saves it."""
        if self._process is not None:
            self._process.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
            self._process.wait(TIMEOUT_S)
            self._process = None

    def restart(self) -> None:
        self.stop()
        self.start()

    def _is_listening(self) -> bool:
        assert self._process is not None
        assert self._process.poll() is None, f"mosquitto ended: {self.log}"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def publish(self, topic: str, *bodies: bytes, qos: int = 1, retain: bool = False, **properties: Any) -> None:
        """Returns when the broker has all messages. `properties` have paho's names: `UserProperty=[("a", "b")]`."""
        extra = Properties(PacketTypes.PUBLISH) if properties else None
        for name, value in properties.items():
            setattr(extra, name, value)
        with self.client() as client:
            for sent in [client.publish(topic, body, qos, retain, extra) for body in bodies]:
                sent.wait_for_publish(TIMEOUT_S)
                assert sent.is_published()

    @contextlib.contextmanager
    def client(
        self, client_id: str = "", received: list[Any] | None = None, filters: Sequence[str] = ()
    ) -> Iterator[Any]:
        """A connected client of version 5 in a thread. It reconnects after a restart, and its session is kept."""
        client, answers = (
            paho.Client(paho.CallbackAPIVersion.VERSION2, client_id or uuid4().hex, protocol=paho.MQTTv5),
            queue.Queue(),
        )
        client.on_connect = client.on_subscribe = lambda *_: answers.put(None)
        client.on_message = lambda _, __, message: None if received is None else received.append(message)
        client.reconnect_delay_set(1, 1)
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 3600 if filters else 0
        client.connect("127.0.0.1", self.port, clean_start=False, properties=session)
        client.loop_start()
        try:
            answers.get(timeout=TIMEOUT_S)
            for name in filters:
                client.subscribe(name, 1)
                answers.get(timeout=TIMEOUT_S)
            yield client
        finally:
            client.disconnect()
            client.loop_stop()

    @contextlib.contextmanager
    def subscribed(self, *filters: str) -> Iterator[list[Any]]:
        """A list that grows by paho's messages for these filters."""
        received: list[Any] = []
        with self.client(received=received, filters=filters):
            yield received


@contextlib.contextmanager
def running_mosquitto(folder: Path, more: str = "") -> Iterator[Mosquitto]:
    server = Mosquitto(folder, more)
    try:
        server.start()
        yield server
    finally:
        server.stop(kill=True)
