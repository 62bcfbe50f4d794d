"""The share of the canary in the status of a bus: its figures, its alarm, and what ended trials owe to a target."""

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.bus_status import CanaryFigures
from esb.admin.serializers import ProblemJson
from esb.engine.bus import Bus
from esb.errors import EsbError
from esb.features.canary.differences import count_periods, read_saved
from esb.features.canary.periods import count_messages
from esb.features.canary.report import SHOW_CANARY, describe_predicate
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
    """The alarm of a trial that has exceeded a limit."""
    trial = bus.parts[CanarySlot].trial
    if trial is None or not trial.alarm:
        return []
    title = "A new configuration has failed its trial"
    remedies = [SHOW_CANARY.of()]
    return [{"component": "canary", "state": "degraded", "title": title, "reason": trial.alarm, "remedies": remedies}]


async def list_owed(control: ControlBus) -> list[ProblemJson]:
    """A problem for each difference that ended trials have left at a target."""
    try:
        periods = await count_periods(control)
    except EsbError:  # the status is needed most when the store fails; the maintenance reports the error
        periods = await read_saved(control)
    counts = count_messages(item.findings for item in periods)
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
