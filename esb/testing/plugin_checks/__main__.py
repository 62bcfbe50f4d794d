"""The process that checks one component. Its argument is a `Request`; it writes events as lines of JSON."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.config.file_paths import find_config
from esb.errors import ConfigError, Problem, failing_line
from esb.expressions.checks.suggestions import did_you_mean
from esb.plugin.registry import Registry, load_file, load_plugins
from esb.plugin.renames import describe_fault
from esb.testing.plugin_checks.components import check_component, check_function
from esb.testing.plugin_checks.findings import Alive, Event, Finished, Loaded, Refused, Report, Request
from esb.testing.plugin_checks.waiting import SkippingLoop

HEARTBEAT_S: Final = 0.6


def _find_config_file() -> Path | None:
    """Returns the configuration that other commands would use here, whose owner may own the plugin."""
    try:
        return find_config(None, os.environ)
    except ConfigError:
        return None


def _load_module(path: Path) -> ModuleType:
    """Loads the file as a module. Raises ConfigError with the failing line when its code raises."""
    try:
        return load_file(path.resolve(), _find_config_file())
    except ConfigError:
        raise
    except (Exception, SystemExit) as error:
        line = failing_line(str(path.resolve()), error)
        text = f"{path.name} cannot be loaded: {describe_fault(error)}{line}"
        raise ConfigError(Problem("E132", text, "fix the error")) from error


def _load(request: Request) -> tuple[Registry, tuple[str, ...]]:
    """The registry, and the names of the components that the request is about. Raises ConfigError."""
    if not request.path:
        registry = load_plugins()
        known = [name for plugin in registry.plugins for name in plugin.components]
        if request.component not in known:
            if refused := registry.refused_plugin(request.component.partition(" ")[2]):
                raise ConfigError(refused.problems)
            hint = did_you_mean(request.component, known) or "esb plugin list shows all"
            raise ConfigError(Problem("E203", f"there is no {request.component}", hint))
        return _without_refused(registry), (request.component,)
    module = _load_module(Path(request.path))
    registry = load_plugins(extra=[module])
    ours = next(item for item in registry.plugins if item.name == module.__name__)
    if ours.refused:
        raise ConfigError(ours.problems)
    return _without_refused(registry), ours.components


def _without_refused(registry: Registry) -> Registry:
    """Returns the registry without the plugins that were refused at loading.

    They are no fault of the plugin under check. Its own installed copy is among them.
    """
    return replace(registry, plugins=tuple(item for item in registry.plugins if not item.refused))


async def _check(request: Request, registry: Registry, offered: str, emit: Callable[[Event], None]) -> None:
    def beat() -> None:
        emit(Alive())
        asyncio.get_running_loop().call_later(HEARTBEAT_S, beat)

    beat()
    report = Report(offered, emit, request.rule)
    components = {f"{kind} {name}": component for (kind, name), component in registry.components.items()}
    if offered in components:
        await check_component(components[offered], registry, request, report)
    elif not request.server:
        check_function(offered.partition(" ")[2], registry, report)


def _end_with_parent(pipe: int) -> None:
    os.read(pipe, 1)
    os.killpg(os.getpid(), signal.SIGKILL)


def main() -> None:
    """Hides the standard streams from the plugin, and checks it. The parent kills the process after `Finished`."""
    request = msgspec.json.decode(sys.argv[1], type=Request)
    events = os.dup(1)
    threading.Thread(target=_end_with_parent, args=(os.dup(0),), daemon=True).start()
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    def emit(event: Event) -> None:
        os.write(events, msgspec.json.encode(event) + b"\n")

    try:
        registry, components = _load(request)
    except ConfigError as error:
        emit(Refused(error.problems))
        return
    emit(Loaded(components))
    if components:
        # Not asyncio.run: it waits for tasks that ignore their cancellation.
        loop = SkippingLoop()
        loop.run_until_complete(_check(request, registry, request.component or components[0], emit))
    emit(Finished())


if __name__ == "__main__":
    main()
