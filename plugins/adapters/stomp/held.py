"""The checkpoint of the source, and the messages that it leaves at the broker because it cannot read them."""

from typing import Final

from esb_plugins.adapters.stomp.frames import Frame
from msgspec import Struct

NOTICE_LIFETIME_S: Final = 86_400.0
"""A held message that does not come again is a problem for this long."""
MAX_REMEMBERED: Final = 1000
MAX_NAMED: Final = 3
MAX_EXTENSIONS: Final = 100
"""Further subscriptions of one connection."""
FAILED_WITHIN_S: Final = 120.0
"""A conversion has failed when its message comes again without a body within this time."""


class Checkpoint(Struct, array_like=True):
    """The saved state of the source `stomp`.

    The first three fields define the durable subscription. `held` has the id of each held message, with the time since
    which the broker has not sent it again; 0 while a connection has it.
    """

    subscription: str = ""
    topic: str = ""
    selector: str = ""
    held: dict[str, float] = {}


class Conversion:
    """Decides whether the next STOMP connection asks ActiveMQ Classic to convert JMS map and object messages.

    Classic closes the connection at an object whose class it does not know, which would stop the queue. So the
    connection after a lost one is plain, until a message without a body calls for another try.
    """

    def __init__(self) -> None:
        self.is_wanted = True
        self._tried_for: str | None = None
        self._tried_at = 0.0

    def try_for(self, name: str, now: float) -> bool:
        """Makes the next connection ask the broker to convert JMS maps and objects, for the message `name`.

        Returns False, and asks for no conversion, when the try for this message has just failed.
        """
        self.is_wanted = name != self._tried_for or now - self._tried_at > FAILED_WITHIN_S
        self._tried_for = name
        self._tried_at = now
        return self.is_wanted


class FullWindows:
    """Decides when a STOMP source needs a further subscription, because unreadable messages fill its prefetch window.

    Artemis sends a subscription nothing while unacknowledged messages fill its window, which a single large one does. A
    queue that allows only one consumer ends the connection instead, so a refused subscription is not tried again.
    """

    def __init__(self, window_bytes: int) -> None:
        self._window_bytes = window_bytes
        self._held_bytes = 0
        self._extensions = 0
        self.is_refused = False

    def begin_connection(self) -> None:
        self._held_bytes = 0
        self._extensions = 0

    def add(self, frame: Frame) -> None:
        """Counts the bytes of an unreadable message that stays unacknowledged. Its body may have been left out."""
        length = frame.headers.get("content-length", "")
        self._held_bytes += int(length) if length.isdecimal() else len(frame.body)
        self._held_bytes += sum(len(f"{name}:{value}\n") for name, value in frame.headers.items())

    @property
    def needs_extension(self) -> bool:
        return self._held_bytes >= self._window_bytes and self._extensions < MAX_EXTENSIONS and not self.is_refused

    def note_extension(self) -> None:
        self._held_bytes = 0
        self._extensions += 1


class HeldMessages:
    """Tracks the unreadable messages that the source leaves at the broker, on this connection and on earlier ones.

    Artemis counts each connection as a delivery, and moves a message to its dead letter queue after the tenth.
    """

    def __init__(self, earlier: dict[str, float], now: float) -> None:
        self._reasons: dict[str, str] = {}
        self._absent = {name: since or now for name, since in earlier.items()}

    def __bool__(self) -> bool:
        return bool(self._reasons or self._absent)

    def add(self, name: str, reason: str) -> None:
        self._absent.pop(name, None)
        self._reasons[name] = reason

    def remove(self, name: str) -> None:
        """Forgets a message that has come again, and can be read now."""
        self._absent.pop(name, None)

    def expire(self, now: float) -> None:
        self._absent = {name: since for name, since in self._absent.items() if now - since < NOTICE_LIFETIME_S}

    def to_saved(self) -> dict[str, float]:
        return dict([*self._absent.items(), *((name, 0.0) for name in self._reasons)][-MAX_REMEMBERED:])

    def problems(self) -> list[str]:
        texts = []
        if self._reasons:
            name, reason = next(iter(self._reasons.items()))
            others = f" with {len(self._reasons) - 1} more" if len(self._reasons) > 1 else ""
            texts.append(
                f"D570 the message {name} {reason}. It stays at the broker{others}, and may hold up those behind it"
            )
        if self._absent:
            names = ", ".join(list(self._absent)[:MAX_NAMED]) + (", ..." if len(self._absent) > MAX_NAMED else "")
            texts.append(
                f"D571 the broker has not sent {len(self._absent)} of the unreadable messages again ({names}). "
                "Look in its dead letter queue"
            )
        return texts
