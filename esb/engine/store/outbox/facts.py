"""Decodes the facts that the store packs into a number or a prefix: whether a delivery is a request or a stop of a
routing slip, and where a message's processing waits.

Each fact has its Python beside its SQL, so that the two cannot differ. The encodings are stored, and must not change.
"""

from collections.abc import Iterable
from functools import lru_cache
from hashlib import sha256
from typing import Final, Literal, NamedTuple, cast

REQUESTS_PER_STEP: Final = 1000
"""The number `nr` of a delivery says whether it is a request, whose answer its message waits for, and which step has
sent it: 1 and 2 are deliveries to a recipient, 3000 is the request of the route's third step, and 3001 its repeat."""


def is_request(nr: int) -> bool:
    """Whether the delivery with this number is the request of a step."""
    return nr >= REQUESTS_PER_STEP


def request_numbers(step: int) -> range:
    """Returns the numbers for the requests of the step with this index."""
    return range(REQUESTS_PER_STEP * (step + 1), REQUESTS_PER_STEP * (step + 2))


def step_of_request(nr: int) -> int:
    """Returns the index of the step that has sent a request; -1 for a delivery to a recipient."""
    return nr // REQUESTS_PER_STEP - 1


IS_REQUEST: Final = f"nr >= {REQUESTS_PER_STEP}"
"""`is_request` in SQL, for use after an alias too. The index `delivery_asks` has this condition word for word, and
SQLite uses a partial index only then."""
IS_TO_RECIPIENT: Final = f"nr < {REQUESTS_PER_STEP}"
STEP_OF_REQUEST: Final = f"nr / {REQUESTS_PER_STEP} - 1"

StageKind = Literal[
    "", "release", "key", "plan", "taken", "conflict", "split", "parts", "fold", "fold-here", "remote", "turn"
]
"""The kinds of stages:

- empty: planning is finished.
- `release`: an operator has released the message.
- `key`: other nodes are asked for its idempotency key.
- `plan`: this node has that key.
- `taken`, `conflict`: another node has that key, with the same body or with another.
- `split`, `fold`, `remote`: before a step that splits, aggregates or sends requests.
- `fold-here`: before an aggregation, at the node that owns the key.
- `parts`: split, and waiting for the aggregation of its parts.
- `turn`: behind an earlier message of its key.
"""


class Stage(NamedTuple):
    """The point at which a stored message waits for the rest of its planning, stored as `kind` or `kind:detail`."""

    kind: StageKind
    detail: str = ""
    """The index of a step, the name of a node, or the stage that follows a turn."""

    def __str__(self) -> str:
        return f"{self.kind}:{self.detail}" if self.detail else self.kind

    @classmethod
    @lru_cache(maxsize=256)
    def parse(cls, text: str) -> Stage:
        kind, _, detail = text.partition(":")
        return cls(cast(StageKind, kind), detail)


def is_at_step(column: str, *kinds: StageKind) -> str:
    """Returns SQL that is true for a stage of one of these kinds, whichever step it names."""
    return "(" + " OR ".join(f"{column} GLOB '{kind}:*'" for kind in kinds) + ")"


PLAN_AGAIN: Final = "release"
"""The stage of a message that the running configuration plans from its bytes, whichever one has accepted it."""
PLAN_IN_TURN: Final = "remote:-1"
"""The stage of a message without staged steps whose turn has come. The task of requests plans it from its bytes."""
TURN_PREFIX: Final = "turn:"
"""The prefix of the stage of a message that waits for the earlier ones of its key. Its next stage follows."""
IS_NOT_IN_TURN: Final = f"stage NOT GLOB '{TURN_PREFIX}*'"
"""The index `message_active` has this condition word for word."""
IS_ASKING: Final = "stage >= 'remote:' AND stage < 'remote;'"
"""The message is before a step that sends requests. This is a range, because an index cannot serve GLOB here."""
ASKING_STEP: Final = "CAST(substr(m.stage, length('remote:') + 1) AS INTEGER)"
"""The index of that step, for the message `m`."""


def may_have_asked(stage: str) -> bool:
    """Whether a message whose processing waits at this stage may have sent requests: it is at a step that calls a
    target or a route.
    """
    return Stage.parse(stage).kind == "remote" and stage != PLAN_IN_TURN


_TARGET_LINE_PREFIX: Final = "target:"
LISTS_SUFFIX: Final = " lists"


def name_target_line(group: Iterable[str], partner: str = "") -> str:
    """Returns the name of the line in which messages wait before these ordered targets: those of the route of one
    partner, or those of all other routes.
    """
    return f"{_TARGET_LINE_PREFIX}{min(group)}" + (f":{partner}" if partner else "")


def parts_line(route: str) -> str:
    """Returns the name of the line in which the parts of one route wait."""
    return f"{route} part"


def is_target_line(line: str) -> bool:
    """Whether a line of waiting messages is that of targets, and not that of one route."""
    return line.startswith(_TARGET_LINE_PREFIX)


def lists_line(line: str) -> str:
    """Returns the name of the line of the messages that are being split for a line of targets. Its key is empty."""
    return line + LISTS_SUFFIX


_SLIP_PREFIX: Final = "slip:"


def slip_key(uid: str, number: int) -> str:
    """Returns the order key of the stops of a message's n-th routing slip: a line that goes from target to target."""
    return f"{_SLIP_PREFIX}{uid}:{number}"


def is_slip(key: str | None) -> bool:
    """Whether a delivery with this order key is a stop of a routing slip."""
    return key is not None and key.startswith(_SLIP_PREFIX)


def uid_of_slip(key: str) -> str:
    """Returns the uid of the message whose routing slip has this order key."""
    return key.removeprefix(_SLIP_PREFIX).rpartition(":")[0]


IS_NO_SLIP: Final = f"order_key NOT LIKE '{_SLIP_PREFIX}%'"

_FILE_PREFIX: Final = "appended:"


def file_line_key(values: Iterable[str]) -> str:
    """Returns the order key of the split rows for the appended file whose name has these values."""
    return _FILE_PREFIX + sha256(ascii(list(values)).encode()).hexdigest()[:16]


def is_file_line(key: str | None) -> bool:
    """Whether an order key only keeps the rows of an appended file in order. It says nothing about their records."""
    return key is not None and key.startswith(_FILE_PREFIX)


def has_values(key: str | None) -> bool:
    """Whether an order key was made of values of a message, which a reader may not be allowed to see."""
    return key is not None and not (is_slip(key) or is_file_line(key))
