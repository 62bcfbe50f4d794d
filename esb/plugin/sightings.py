"""The facts by which esb recognises a broker's message that has no id of its own."""

from typing import Final

from msgspec import Struct

DIGEST_BYTES: Final = 8


class Sighting(Struct, frozen=True):
    """One arrival of a message without an id, in one session with its broker."""

    digest: bytes
    """Is equal for messages with the same body and the same label."""
    session: int
    """A random number of the session."""
    token: int
    """A random number of this arrival. It stays when the message is submitted again without an acknowledgement."""
    is_retry: bool = False
    """The message was submitted with this token before."""
    has_returned: bool = False
    """The broker has marked the message as a redelivery."""
    may_be_elsewhere: bool = False
    """For a returned message: its first arrival may be in the store of another node or worker."""
