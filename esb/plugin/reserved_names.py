"""The names of shipped components and functions that no other plugin may use.

The list is closed. A name that esb ships beyond it may be in use by another plugin already, which then keeps it.
"""

from __future__ import annotations

from typing import Final

_NAMES_BY_KIND: Final = {
    "source": "amqp file http memory poll timer topic",
    "target": "amqp any_of file http memory run",
    "step": "answers ask cases check decide delay enrich expire fetch_body gather keep log loop map python read remove "
    "repair reply resequence run saga sample set split store_body_over tap use write xslt",
    "codec": "avro copybook csv fixed json msgpack xml yaml",
    "function": "xpath",
}
RESERVED_NAMES: Final = frozenset(f"{kind} {name}" for kind, names in _NAMES_BY_KIND.items() for name in names.split())
