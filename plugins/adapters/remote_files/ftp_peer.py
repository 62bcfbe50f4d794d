"""An FTP server on the loopback that takes any login, for `esb plugin check`."""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aioftp

from esb import Move


@asynccontextmanager
async def serve(root: Path, on_rename: Callable[[Path], Move]) -> AsyncIterator[Mapping[str, Any]]:
    """Serves `root` over FTP, and yields the options that lead to it. `on_rename` decides how a rename is answered."""
    server: Any = aioftp.Server([aioftp.User(base_path=root)])

    async def rename_to(connection: Any, name: str) -> bool:
        """Returns whether the connection stays open."""
        move = on_rename(connection.rename_from)
        if move == "yes":
            await server.rnto(connection, name)
        elif move == "later":
            connection.response("450", "not now")
        return move != "close"

    server.commands_mapping["rnto"] = rename_to
    await server.start("127.0.0.1", 0)
    try:
        yield {"ftp": f"ftp://check@127.0.0.1:{server.server_port}/"}
    finally:
        await server.close()
