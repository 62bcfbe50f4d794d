"""What the trials have done to each target, as the status, the command and the page get it. Pure."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, TypedDict

from esb.admin.api.merge_rules import Earliest, Identity
from esb.errors import counted
from esb.remedies import RemedyKind

PAGE: Final = "/ui/canary"
UNDONE_PROMOTION: Final = "canary.promotion"
"""The component of the problem that a start has undone a promotion."""
SHOW_CANARY: Final = RemedyKind("Open the canary", "canary status", PAGE, "GET /canary")

_PREDICATES: Final = frozendict(
    missing="did not reach {target}",
    different="reached {target} with other content",
    wrong="went wrongly to {target}",
    left_out="cannot be checked or sent again for {target}",
)


class TargetDifference(TypedDict):
    """The number of messages that a target lacks (`missing`), has with other content (`different`) or should not have
    (`wrong`), measured by the running configuration. Those that are `left_out` cannot be compared or repaired."""

    target: Identity[str]
    kind: Identity[str]
    messages: int


class TrialOutcomes(TypedDict):
    """The effect of all trials on the targets, counted from the store.

    `differences` are those of the running trial. `owed` are those of ended trials, which had the `owed_tables` as their
    hashes, and began at `owed_since`. Until `counted` is true, there may be more. `promoted` says that the files on
    disk lack a promotion.
    """

    differences: list[TargetDifference]
    owed: list[TargetDifference]
    owed_tables: list[str]
    owed_since: Earliest[str | None]
    counted: bool
    promoted: Annotated[bool, any]


def describe_predicate(kind: str, target: str) -> str:
    """Says what has happened to some messages, such as "did not reach erp"."""
    return _PREDICATES[kind].format(target=target or "any target")


def describe_differences(differences: Sequence[TargetDifference]) -> list[str]:
    """Returns a sentence for each difference, such as "12 messages did not reach erp"."""
    ordered = sorted(differences, key=lambda item: (list(_PREDICATES).index(item["kind"]), item["target"]))
    return [
        f"{counted(item['messages'], 'message')} {describe_predicate(item['kind'], item['target'])}" for item in ordered
    ]


def select_owed(outcomes: TrialOutcomes, running: Mapping[str, object]) -> dict[str, str]:
    """Returns the fields of "Process again" that select the messages of the ended trials. `running` is the status of
    the newest trial, whose own messages stay out if it has one of their hashes."""
    hashes = sorted(outcomes["owed_tables"])
    fields = {"table": ",".join(name[:12] for name in hashes), "since": outcomes["owed_since"] or ""}
    if running["state"] == "tried" and running["table"] in hashes:
        fields["until"] = str(running["since"])
    return fields


def advise_repair(outcomes: TrialOutcomes, running: Mapping[str, object]) -> str:
    """Returns the command that shows what a repair of the ended trials would send, or "" if they owe nothing."""
    if not outcomes["owed"]:
        return ""
    fields = select_owed(outcomes, running)
    times = "".join(f" --{name} {fields[name]}" for name in ("since", "until") if name in fields)
    return f"esb messages replay --config-hash {fields['table']}{times} --process-again --diff"
