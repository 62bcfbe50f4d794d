"""The targets that accept nothing when items are released or replayed, and the pauses that this ends."""

from collections.abc import Iterable, Mapping

from esb.admin.access.route_scope import WITHIN
from esb.admin.api.merge_rules import Identity
from esb.admin.changes.waiting_update import compare_waiting
from esb.admin.control_bus import ControlBus
from esb.admin.messages.waiting_reasons import HaltJson, halt_json


class TargetHalt(HaltJson):
    """A target that accepts nothing now, with its name and the reason."""

    name: Identity[str]


async def find_halts(control: ControlBus, targets: Iterable[str]) -> list[TargetHalt]:
    """The targets among these that accept nothing now, by written name. Their deliveries would have no outcome."""
    halts = await control.backlog.read_halts()
    shown = {control.names.shown("target", name): halts.get(name) for name in targets}
    return [{"name": name, **halt} for name in sorted(shown) if (halt := halt_json(name, shown[name]))]


async def find_resumable(control: ControlBus) -> set[str]:
    """Returns the targets that esb has paused for rejections, and that Try again resumes. Nothing probes such a target.

    A target is left out if the running configuration would change its waiting deliveries: a person must first decide
    whether they are updated.
    """
    halts = await control.backlog.read_halts()
    paused = [name for name, halt in halts.items() if halt.cause == "rejections" and not halt.stopped]
    return {name for name in paused if not await _has_outdated(control, name)}


async def _has_outdated(control: ControlBus, target: str) -> bool:
    report = await compare_waiting(control, {"target": target})
    while report["after"] and not report["counts"]:
        report = await compare_waiting(control, {"target": target, "after": report["after"]})
    return bool(report["counts"])


def is_operator(request: Mapping[str, object]) -> bool:
    """Whether the caller of a release or replay may resume targets too. A right to replay some routes does not say
    that.
    """
    return WITHIN not in request


class RejectionPauses:
    """The pauses that one release or replay ends, each once, when one of its items is for that target."""

    def __init__(self, control: ControlBus, targets: Iterable[str] = (), actor: str = "") -> None:
        self._control = control
        self._actor = actor
        self.paused = set(targets)
        self.resumed: list[str] = []

    async def resume(self, targets: Iterable[str]) -> None:
        """Resumes those of the targets that are still paused for rejections."""
        for name in sorted(self.paused.intersection(targets)):
            self.paused.remove(name)
            halt = (await self._control.backlog.read_halts()).get(name)
            if halt is not None and halt.cause == "rejections":
                await self._control.require_bus().pauses.resume("target", name, by=self._actor)
                self.resumed.append(name)
