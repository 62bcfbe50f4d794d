"""Stand-ins for the other side of a folder, for `esb plugin check`."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

from esb import Script, SourcePeer, Verdict

INTERVAL_S: Final = 0.01


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Plays the receiver: gives each new file to the script. Yields the options of the target."""
    known: set[Path] = set()

    async def watch() -> None:
        while True:
            for path in set((script.folder / "archive").glob("[!.]*.json")) - known:
                known.add(path)
                script.receive(path.read_bytes())
            await asyncio.sleep(INTERVAL_S)

    watching = asyncio.create_task(watch())
    try:
        yield {"file": "archive"}
    finally:
        watching.cancel()


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays the sender: drops a file for each message, and waits until it is moved to `done` or `bad`."""
    drop = folder / "drop"
    numbers = count()
    drop.mkdir()

    async def send(message: bytes) -> Verdict:
        name = f"order-{next(numbers)}"
        (drop / f"{name}.json").write_bytes(message)
        while not (moved := [outcome for outcome in ("done", "bad") if any((drop / outcome).rglob(f"*{name}*"))]):  # noqa: ASYNC110
            await asyncio.sleep(INTERVAL_S)
        return "yes" if moved == ["done"] else "no"

    yield SourcePeer({"file": "drop", "match": "*.json", "settled": "20ms", "every": "20ms"}, send)
