"""A stand-in for the notification socket of systemd."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress


class NotifySocket:
    """Collects the fields that processes send to `address`."""

    def __init__(self, receiver: socket.socket) -> None:
        self._receiver = receiver
        self._fields: list[str] = []
        self.address = f"@{receiver.getsockname()[1:].decode()}"

    def read(self) -> list[str]:
        """All fields so far, such as `READY=1`, in their order."""
        with suppress(BlockingIOError):
            while True:
                self._fields += self._receiver.recv(65536, socket.MSG_DONTWAIT).decode().split("\n")
        return self._fields

    def status(self) -> str:
        """The line that `systemctl status` would show."""
        lines = [field.removeprefix("STATUS=") for field in self.read() if field.startswith("STATUS=")]
        return lines[-1] if lines else ""


@contextmanager
def notify_socket() -> Iterator[NotifySocket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind("")
        yield NotifySocket(receiver)
