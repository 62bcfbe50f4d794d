"""New keys for `[bus] encrypt`: takes a changed secret while the bus runs, and converts old rows and files to it.

Begin with `key_watcher.py`. The engine itself seals and opens values (`esb/engine/store/encryption/`).
"""

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.control_bus import ControlBus
    from esb.admin.monitoring.status_part import StatusPart
    from esb.admin.serializers import ProblemJson
    from esb.engine.bus import Bus


@hook
def esb_open(bus: Bus) -> None:
    if bus.store.cipher.is_on:
        from esb.features.encryption.conversion import Conversion
        from esb.features.encryption.key_watcher import KeyWatcher

        conversion = bus.parts.add(Conversion(bus.store))
        bus.background["keys of the store"] = lambda: KeyWatcher(bus.running, bus.store, bus.tasks, conversion).run()


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart

    return StatusPart(problems=_list_problems)


async def _list_problems(control: ControlBus) -> list[ProblemJson]:
    if control.config.bus.encrypt is None:
        return []
    from esb.features.encryption.status import encryption_problems

    return await encryption_problems(control)
