"""The names of groups of held items. Pure functions.

The store groups items by a part of their reason, which may have a value of a message. A name goes into addresses,
commands and the audit log, so it has only the route and a digest with a secret key.
"""

import hmac
import re
from typing import Final

_DIGEST_CHARS: Final = 16
_STORED_GROUP: Final = re.compile(rf"[^/]+/(?![0-9a-f]{{{_DIGEST_CHARS}}}\Z).*", re.DOTALL)


def is_stored_group(text: str) -> bool:
    """Whether a text is a group as the store has it: `ROUTE/TARGET/REASON` or `ROUTE/REASON`. False for the name of a
    group or of a notice.
    """
    return _STORED_GROUP.fullmatch(text) is not None


def name_group(group: str, key: bytes) -> str:
    """The name of a stored group, such as `orders/5d41402abc4b2a76`. Any other text stays as it is."""
    if not is_stored_group(group):
        return group
    digest = hmac.digest(key, group.encode(errors="replace"), "sha256").hex()
    return f"{group.partition('/')[0]}/{digest[:_DIGEST_CHARS]}"
