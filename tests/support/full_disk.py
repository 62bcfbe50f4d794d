"""A bus whose disk fills up."""

from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.faulty_bus import (
    drained,
    make,
    post,
    running,
    small_disk,
    taken,
)
from support.waiting import pace, until


async def status_becomes(port: int, wanted: int, body: bytes, seconds: float = 60.0) -> None:
    """Sends until it is answered so."""

    async def is_answered_so() -> bool:
        return await post(port, body) == wanted

    await until(is_answered_so, f"status {wanted}", seconds=seconds, pause=0.05)


async def check_full_disk(tmp_path: Path, url: str) -> None:
    with small_disk(tmp_path / "disk", "110m"):
        port = make(tmp_path, bus=f'data = "disk/var"\nhomes = false\nbroker = "{url}"')
        running_bus = Small(tmp_path)
        async with running(running_bus, port):
            acknowledged = {f"before-{number}".encode() for number in range(5)}
            for body in acknowledged:
                assert await post(port, body) == 202
            ballast = tmp_path / "disk" / "ballast"
            fill(ballast)
            statuses = set()
            for number in range(14):
                body = f"full-{number}".encode() * 200
                status = await post(port, body)
                statuses.add(status)
                if status == 202:
                    acknowledged.add(body)
                await pace(0.05)
            assert statuses <= {202, 503, 507}
            assert statuses & {503, 507}, "a full disk is told to the sender"
            code, _ = await running_bus.ask("/health")
            assert code == 200, "and the bus lives"
            ballast.unlink()
            await status_becomes(port, 202, b"after")
            await drained(running_bus)
            assert await running_bus.balanced()
            assert acknowledged | {b"after"} <= set(taken(tmp_path))
            assert running_bus.stop() == 0


def fill(ballast: Path) -> None:
    with ballast.open("ab", buffering=0) as file, pytest.raises(OSError, match="No space left"):
        while True:
            file.write(bytes(65_536))


class Small(BusProcess):
    """A bus whose store lies on the small disk."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        (folder / "var").symlink_to(folder / "disk" / "var")
