"""`sftp` against asyncssh, at OpenSSH. A sender uploads, syncs, compares the size and renames to a free name.
A receiver renames, downloads and deletes."""

import asyncssh
from support.remote_rates import BODY, compare
from support.servers.file_server import ACCOUNT
from support.servers.sshd import running_sshd

from esb import Accept, Incoming


async def measure(count: int) -> dict[str, tuple[float, float]]:
    async def send(path: str) -> None:
        async with client.open(f"{path}.part", "wb") as file:
            await file.write(BODY)
            await file.fsync()
        assert await client.getsize(f"{path}.part") == len(BODY)
        await client.rename(f"{path}.part", path)

    async def receive(folder: str, accept: Accept) -> None:
        for name in sorted(set(await client.listdir(folder)) - {".", ".."}):
            await client.rename(f"{folder}/{name}", path := f"{folder}/{name}.tmp")
            async with client.open(path, "rb") as file:
                await accept(Incoming(body=await file.read()))
            await client.remove(path)

    with running_sshd() as server:
        login = {"username": ACCOUNT.pw_name, "client_keys": [server.key], "known_hosts": None, "agent_path": None}
        async with (
            asyncssh.connect("127.0.0.1", server.port, config=None, **login) as connection,
            connection.start_sftp_client() as client,
        ):
            return await compare(server, count, send, receive)
