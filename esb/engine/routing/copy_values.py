"""Saves the values of a failed copy that its bytes lack: `parent`, and the types that steps have set.

They are stored among its variables, under names that no expression can set.
"""

from hashlib import sha256
from typing import Final

from esb.message.message import Message

_PARENT: Final = "parent of the copy"
_TREE: Final = "body of the copy"
_DIGEST: Final = "digest of the copy"


def save_values(copy: Message, data: bytes) -> Message:
    """Returns the copy with these values among its variables. `data` is its written body."""
    local = dict(copy.local)
    if copy.parent:
        local[_PARENT] = copy.parent
    if copy.changed and type(copy.body) is not bytes:
        local |= {_TREE: copy.body, _DIGEST: sha256(data).hexdigest()}
    return copy.with_(local=local)


def restore_values(copy: Message) -> Message:
    """Returns a stored copy, which was read again, with its saved values. A body that an operator has edited stays."""
    local = dict(copy.local)
    parent = local.pop(_PARENT, copy.parent)
    tree = local.pop(_TREE, None)
    is_unedited = local.pop(_DIGEST, "") == sha256(copy.raw or b"").hexdigest()
    return copy.with_(local=local, parent=parent, body=tree if is_unedited else copy.body)
