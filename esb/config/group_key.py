"""The secret key in the names of groups of held items. Without it, a name would confirm a guess of its reason.

A group has one name in all workers and nodes. So each bus derives a key of its own, and the nodes of a cluster adopt
the lowest one that they receive.
"""

import hmac
from contextlib import suppress
from pathlib import Path
from typing import Final

from esb.config.durable_write import write_whole
from esb.config.locations import bus_data_folder
from esb.config.pseudonyms import load_key

GROUP_KEY_FILE: Final = "groups.key"
"""The file in the data folder of a node that has adopted the key of another node."""


def load_group_key(data: Path) -> bytes:
    """Returns the key of the bus with this data folder. It is empty if no key can be read or created there."""
    with suppress(OSError):
        return (bus_data_folder(data) / GROUP_KEY_FILE).read_bytes()
    own = load_key(data)
    return b"" if own is None else hmac.digest(own, b"\xff names of groups", "sha256")  # no text has this pseudonym


def adopt_group_key(data: Path, offered: bytes) -> bytes:
    """Saves the key of another node if it is lower than that of this bus, and returns the key that then holds.

    Raises OSError.
    """
    present = load_group_key(data)
    if present and present <= offered:
        return present
    write_whole(bus_data_folder(data) / GROUP_KEY_FILE, offered, is_shared=True)
    return offered
