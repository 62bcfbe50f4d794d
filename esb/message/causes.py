"""Causes: the facts behind the reason of a message, a delivery or a pause.

A reason is a text for people, and users word many of them. So no decision reads a reason; it reads the cause.
Releases up to 0.3 stored and sent only the text. `derive_facts` is the one function that reads their sentences.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple, get_args

MessageCause = Literal[
    "conflict",
    "corrected",
    "duplicate",
    "discarded",
    "erased",
    "no-case",
    "no-table",
    "order-unknown",
    "overwritten",
    "poison",
    "repeated",
    "resembled",
    "returned",
    "seems-corrected",
]
DeliveryCause = Literal[
    "circuit-open",
    "doubted",
    "no-target",
    "occupied",
    "outdated",
    "overwritten",
    "poison",
    "rejected",
    "repeated",
    "replayed",
    "unconfirmed",
    "undeleted",
    "unmounted",
    "unnumbered",
    "unstored",
    "whole-list",
]
PauseCause = Literal["circuit-open", "left-behind", "rejections", "shared-login"]
Cause = Literal["", MessageCause, DeliveryCause, PauseCause]
"""Empty: no decision depends on it. docs/concepts/store-format.md describes the others."""

RecordKind = Literal["message", "blank message", "delivery", "attempt", "pause", "action"]
"""A blank message has neither a body nor keys."""


class Facts(NamedTuple):
    """The machine-readable cause and the related id (`link`) that were derived from a reason, which is a text for
    people.

    `link` is the id of a message's group, of an attempt's batch, or of an action's plan.
    """

    cause: Cause = ""
    link: str = ""


class _Sentence(NamedTuple):
    """A pattern for a reason that earlier releases wrote, with the cause that it stands for.

    It applies to records in these `states`, or to all if none is given. The group of the pattern is the link.
    """

    states: Sequence[str]
    pattern: str
    cause: Cause = ""


_CAUSES: Final[Mapping[str, Cause]] = frozendict({cause: cause for cause in get_args(Cause)})
_UID: Final = "[0-9a-f-]{36}"
_POISON: Final = r"poison: the process died \d+ times"
_REPEATED: Final = ("dropped", "unmatched")
_OF_MESSAGES: Final = (
    _Sentence(("gathered",), f"gathered into ({_UID})"),
    _Sentence(_REPEATED, f"duplicate(?: of|: it came first as) message {_UID}", "duplicate"),
    _Sentence(_REPEATED, f"duplicate: message {_UID} had the key .+ first", "duplicate"),
    _Sentence(_REPEATED, "duplicate: node .+ has this key already", "duplicate"),
    _Sentence(_REPEATED, "duplicate: this row came before in the file .+, which this file corrects", "duplicate"),
    _Sentence(_REPEATED, r"duplicate: number -?\d+ (?:waits already|has gone on)", "duplicate"),
    _Sentence(("quarantined",), "(?:M270 )?the key .+ was already used with another payload", "conflict"),
    _Sentence(("quarantined",), f"(?:M270 )?conflict with another body: message {_UID} had the .+", "conflict"),
    _Sentence(("quarantined",), "conflict: node .+ has this key with another body", "conflict"),
    _Sentence(("quarantined",), "order unknown: it waited for its home, .+ without the broker", "order-unknown"),
    _Sentence(("dropped",), "discarded: .*", "discarded"),
    _Sentence(("unmatched", "dropped", "dead", "quarantined"), "no case is true", "no-case"),
    _Sentence(("quarantined", "open"), rf"{_POISON} while this (?:message was|was being) planned(?:; .+)?", "poison"),
)
_SENTENCES: Final[Mapping[RecordKind, Sequence[_Sentence]]] = {
    "message": _OF_MESSAGES,
    "blank message": (*_OF_MESSAGES, _Sentence((), "erased", "erased")),
    "delivery": (
        _Sentence(("parked",), f"{_POISON} (?:during the delivery|while (?:this|it) was under way)", "poison"),
        _Sentence(("parked",), r"no-target: the \w+ had no target (?:with|of) this name", "no-target"),
        _Sentence(("superseded",), "replayed to .+", "replayed"),
        _Sentence(("due",), "D800 .+", "unnumbered"),
    ),
    "attempt": (_Sentence(("D641",), r".*? in batch ([0-9a-f]{32}\.[^\s:]+).*"),),
    "pause": (
        _Sentence(("bus",), r"circuit open after \d+ failures in .+", "circuit-open"),
        _Sentence(("bus",), r"\d+ messages rejected in a row: .*", "rejections"),
    ),
    "action": (_Sentence((), "plan ([0-9a-f]+)"),),
}
"""The sentences of all releases, in the words of each. They stay as they are when the bus gets other words."""


def name_state(state: str) -> str:
    """The word for a stored state in a sentence. All that waits for a person is "held", and its reason says why."""
    return "held" if state in ("dead", "parked", "quarantined", "unmatched") else state


def derive_facts(kind: RecordKind, state: str, text: str) -> Facts:
    """Derives the machine-readable cause and the related id from a reason that an earlier release stored or sent as
    text.

    Only a whole sentence of the bus counts. The `state` of an attempt is its code, and of a pause its actor.
    """
    for states, pattern, cause in _SENTENCES[kind]:
        if states and state not in states:
            continue
        if found := re.fullmatch(pattern, text, re.DOTALL):
            return Facts(cause, *found.groups())
    return Facts()


def received_cause(stated: str | None, kind: RecordKind, state: str, text: str) -> Cause:
    """Returns the cause of a record from another node: the `stated` one, or else the one derived from its text.

    An older node states None. A newer one may state an unknown cause, which gives "".
    """
    return derive_facts(kind, state, text).cause if stated is None else _CAUSES.get(stated, "")
