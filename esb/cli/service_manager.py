"""Tells the service manager how the bus is doing, by the protocol of sd_notify(3)."""

import os
import socket
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from esb.redaction import printable

SOCKET_VARIABLE: Final = "NOTIFY_SOCKET"
EXTENSION_S: Final = 300
"""The time for which a start may be idle before the manager ends it."""
WORK_CHECK_S: Final = 5.0
MIN_WORK_S: Final = 0.01
"""The processor time between two checks from which a start counts as working."""


class ServiceManager:
    """Reports the state of the bus to whatever has started this process: systemd, or the supervisor of a worker.

    Without an address there is no manager, and nothing is sent. No method waits or raises, because the bus must not
    depend on its manager.
    """

    def __init__(self, address: str = "") -> None:
        self._address = address
        self._unsent: dict[str, str] = {}
        self._has_started = threading.Event()

    @property
    def is_listening(self) -> bool:
        return bool(self._address)

    def report_status(self, text: str) -> None:
        """Sets the line that `systemctl status` shows."""
        self._notify({"STATUS": text})

    def report_ready(self, text: str) -> None:
        """Ends the start, so that `systemctl start` returns."""
        self._has_started.set()
        self._notify({"READY": "1", "STATUS": text})

    def report_stopping(self) -> None:
        self._unsent = {}
        self._notify({"STOPPING": "1", "STATUS": "stopping: deliveries in progress are finished"})

    def extend_start(self) -> None:
        """Asks for more time for the start."""
        if not self._has_started.is_set():
            self._send({"EXTEND_TIMEOUT_USEC": str(EXTENSION_S * 1_000_000)})

    @contextmanager
    def extending_start(self, check_s: float = WORK_CHECK_S) -> Iterator[None]:
        """Keeps extending the time limit of the start while this process uses processor time, as in a migration. A
        start that hangs still runs out of time.
        """
        if self.is_listening:
            self.report_status("starting")
            self.extend_start()
            threading.Thread(target=self._extend_while_working, args=(check_s,), name="start", daemon=True).start()
        try:
            yield
        finally:
            self._has_started.set()

    def _extend_while_working(self, check_s: float) -> None:
        before = time.process_time()
        while not self._has_started.wait(check_s):
            used = time.process_time()
            if used - before >= MIN_WORK_S:
                self.extend_start()
            before = used

    def _notify(self, fields: Mapping[str, str]) -> None:
        """Sends the fields, together with earlier fields for which the manager's queue had no room."""
        due = {**self._unsent, **fields}
        self._unsent = {} if self._send(due) else due

    def _send(self, fields: Mapping[str, str]) -> bool:
        """Sends one datagram, and returns whether the manager has it."""
        if not self.is_listening:
            return False
        text = "\n".join(f"{name}={printable(value)}" for name, value in fields.items())
        address = f"\0{self._address[1:]}" if self._address.startswith("@") else self._address
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto(text.encode(errors="replace"), socket.MSG_DONTWAIT, address)
        except OSError:
            return False
        return True


def take_service_manager() -> ServiceManager:
    """Returns the manager of this process, and hides its socket from the programs that the bus starts.

    esb does not serve `WatchdogSec=`. In a unit with that setting the socket stays visible for the plugin that does."""
    address = os.environ.get(SOCKET_VARIABLE, "")
    if "WATCHDOG_USEC" not in os.environ:
        os.environ.pop(SOCKET_VARIABLE, None)
    return ServiceManager(address)
