"""`ftp` against aioftp, at vsftpd without TLS. A sender uploads, compares the size and renames to a free name.
A receiver renames, downloads and deletes."""

import aioftp
from support.remote_rates import BODY, compare
from support.servers.vsftpd import PASSWORD, running_vsftpd

from esb import Accept, Incoming


async def measure(count: int) -> dict[str, tuple[float, float]]:
    async def send(path: str) -> None:
        async with client.upload_stream(f"{path}.part") as stream:
            await stream.write(BODY)
        _, (size,) = await client.command(f"SIZE {path}.part", "213")
        assert int(size) == len(BODY)
        await client.command(f"SIZE {path}", "550")
        await client.rename(f"{path}.part", path)

    async def receive(folder: str, accept: Accept) -> None:
        for path, _ in await client.list(folder):
            await client.rename(path, f"{path}.tmp")
            async with client.download_stream(f"{path}.tmp") as stream:
                await accept(Incoming(body=await stream.read()))
            await client.remove_file(f"{path}.tmp")

    with running_vsftpd("none") as server:
        async with aioftp.Client.context("127.0.0.1", server.port, "anonymous", PASSWORD) as client:
            return await compare(server, count, send, receive)
