"""New keys for `[bus] encrypt`: takes a changed secret while the bus runs, and converts old rows and files to it.

Begin with `key_watcher.py`. The engine itself seals and opens values (`esb/engine/store/encryption/`).
"""

from esb.hooks import hook
lazy from esb.admin.control_bus import ControlBus
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.admin.serializers import ProblemJson
lazy from esb.engine.bus import Bus
lazy from esb.features.encryption.conversion import Conversion
lazy from esb.features.encryption.key_watcher import KeyWatcher
lazy from esb.features.encryption.status import encryption_problems


@hook
def esb_open(bus: Bus) -> None:
    if bus.store.cipher.is_on:
        conversion = bus.parts.add(Conversion(bus.store))
        bus.background["keys of the store"] = lambda: KeyWatcher(bus.running, bus.store, bus.tasks, conversion).run()


@hook
def esb_status() -> StatusPart:
    return StatusPart(problems=_list_problems)


async def _list_problems(control: ControlBus) -> list[ProblemJson]:
    if control.config.bus.encrypt is None:
        return []
    return await encryption_problems(control)
