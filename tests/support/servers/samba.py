"""Debian's Samba on the loopback, as the user of the other file servers and without nmbd."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from support.ports import free_port
from support.servers.file_server import ACCOUNT, FileServer, hand_over, listening, server_folder
from support.servers.vsftpd import PASSWORD

PASSWORD_HASH = "56E92A163F4E170A79AA552A77DEE925"
"""The NT hash of PASSWORD."""
FOLDERS = ("private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir")
CONFIGURATION = """[global]
server role = standalone server
netbios name = FILES
smb ports = {port}
interfaces = 127.0.0.1
bind interfaces only = yes
disable netbios = yes
multicast dns register = no
load printers = no
printcap name = /dev/null
disable spoolss = yes
enable core files = no
logging = file
log file = {home}/log
passdb backend = smbpasswd:{home}/passwords
{more}
[{top}]
path = /{top}
read only = no
[namespace]
path = {home}/files
read only = no
msdfs root = yes
"""


class Samba(FileServer, frozen=True, kw_only=True):
    """One share is named after the top folder of `root`, so that its paths are those of this machine. The share
    `namespace` is a DFS root in `root`."""

    def url(self, folder: Path | str, port: int | None = None) -> str:
        return f"smb://127.0.0.1:{port or self.port}{str(folder).replace('/~', str(self.root))}"

    def unc(self, path: Path | str) -> str:
        return f"//127.0.0.1{path}".replace("/", "\\")

    @contextlib.contextmanager
    def client(self) -> Iterator[dict[str, Any]]:
        """The arguments with which the functions of `smbclient` reach the server, as another program would."""
        import smbclient

        login = {"username": ACCOUNT.pw_name, "password": PASSWORD, "port": self.port, "connection_cache": {}}
        try:
            smbclient.register_session("127.0.0.1", encrypt=True, auth_protocol="ntlm", **login)
            yield login
        finally:
            smbclient.reset_connection_cache(connection_cache=login["connection_cache"])


@contextlib.contextmanager
def running_samba(more: str = "") -> Iterator[Samba]:
    """`more` are further lines of its section `[global]`."""
    with server_folder() as home:
        port = free_port()
        more += "".join(f"\n{name} = {home}/{name.split()[0]}" for name in FOLDERS)
        for name in FOLDERS:
            (home / name.split()[0]).mkdir()
            hand_over(home / name.split()[0])
        line = f"{ACCOUNT.pw_name}:{ACCOUNT.pw_uid}:{'X' * 32}:{PASSWORD_HASH}:[UX         ]:LCT-60000000:\n"
        for name, text in {
            "passwords": line,
            "smb.conf": CONFIGURATION.format(home=home, top=home.parts[1], port=port, more=more),
        }.items():
            (home / name).write_text(text)
            hand_over(home / name)
        command = ["/usr/sbin/smbd", f"--configfile={home}/smb.conf", f"--log-basename={home}", "--foreground"]
        with listening([*command, "--no-process-group", "--debug-stdout"], port, home / "output"):
            yield Samba(root=home / "files", port=port)
