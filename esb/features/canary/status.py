"""The share of the canary in the status of a bus: its figures, its alarm, and what ended trials owe to a target."""

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import CanaryFigures
from esb.admin.serializers import ProblemJson
from esb.engine.bus import Bus
from esb.features.canary.differences import read_owed
from esb.features.canary.periods import count_messages
from esb.features.canary.report import SHOW_CANARY, UNDONE_PROMOTION, describe_predicate
from esb.features.canary.slot import CanarySlot
from esb.features.canary.trial import CanaryTrial


async def read_figures(control: ControlBus) -> dict[str, object]:
    """The state and the figures of the canary; `esb canary status` has the details."""
    trial = None if control.bus is None else control.bus.parts[CanarySlot].trial
    if trial is None:
        return {}
    counts = trial.evidence.counts
    figures: CanaryFigures = {
        "table": trial.config.hash,
        "state": trial.state,
        "title": _describe_running(trial),
        "same": counts["same"],
        "fails": counts["fails"],
        "differ": counts["differ"],
        "missed": counts["missed"],
        "bypassed": [item.name for item in trial.evidence.impact.targets if item.removed],
    }
    return {"canary": figures}


def _describe_running(trial: CanaryTrial) -> str:
    """Says which messages the canary gets, or returns "" if it has ended."""
    if trial.state != "tried":
        return ""
    if not trial.is_signed or not trial.spec.share:
        return f"The canary {trial.spec.config} compares its results, and sends nothing"
    return f"The canary {trial.spec.config} handles {trial.spec.share} of the messages, so their results may differ"


def list_alarms(bus: Bus) -> list[ProblemJson]:
    """The alarms of a trial that has exceeded a limit, and of a start that has undone a promotion."""
    trial = bus.parts[CanarySlot].trial
    undone = bus.parts[ChangeState].undone_promotion.get(bus.config.hash, "")
    alarms = [
        ("canary", "A new configuration has failed its trial", "" if trial is None else trial.alarm),
        (UNDONE_PROMOTION, "A start has undone the promotion of a canary", undone),
    ]
    return [
        {"component": name, "state": "degraded", "title": title, "reason": reason, "remedies": [SHOW_CANARY.of()]}
        for name, title, reason in alarms
        if reason
    ]


async def list_owed(control: ControlBus) -> list[ProblemJson]:
    """A problem for each difference that ended trials have left at a target."""
    counts = count_messages(await read_owed(control))
    problems: list[ProblemJson] = []
    for (kind, target), count in sorted(counts.items()):
        predicate = describe_predicate(kind, control.names.shown("target", target))
        problems.append(
            {
                "component": f"canary.{kind}.{target}",
                "state": "degraded",
                "title": f"Messages {predicate}",
                "predicate": predicate,
                "message_count": count,
                "reason": "a canary has handled them, and its trial has ended",
                "remedies": [SHOW_CANARY.of()],
            }
        )
    return problems
