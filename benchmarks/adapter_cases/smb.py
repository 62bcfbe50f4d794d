"""`smb` against smbclient of smbprotocol, at Samba with encryption. A sender uploads, syncs, compares the size and
renames to a free name. A receiver renames, downloads and deletes."""

import smbclient
from support.remote_rates import BODY, compare
from support.servers.samba import running_samba

from esb import Accept, Incoming


async def measure(count: int) -> dict[str, tuple[float, float]]:
    async def send(path: str) -> None:
        path = server.unc(path)
        with smbclient.open_file(f"{path}.part", "wb", buffering=0, **login) as file:
            file.write(BODY)
            file.fd.flush()
        assert smbclient.stat(f"{path}.part", **login).st_size == len(BODY)
        smbclient.rename(f"{path}.part", path, **login)

    async def receive(folder: str, accept: Accept) -> None:
        folder = server.unc(folder)
        for name in sorted(smbclient.listdir(folder, **login)):
            smbclient.rename(f"{folder}\\{name}", path := f"{folder}\\{name}.tmp", **login)
            with smbclient.open_file(path, "rb", **login) as file:
                await accept(Incoming(body=file.read()))
            smbclient.remove(path, **login)

    with running_samba() as server, server.client() as login:
        return await compare(server, count, send, receive)
