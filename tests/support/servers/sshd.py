"""Debian's OpenSSH server on the loopback, for SFTP with a key.

    with running_sshd() as server:
        folder = server.folder()
        server.put(folder / "a.csv", b"...")

A configuration needs `[secrets] sftp-key = "file:{server.key}"`, and in its source or target
`sftp = "{server.url(folder)}"`, `host_key = "{server.host_key}"` and `key = "secret:sftp-key"`.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support.ports import free_port
from support.servers.file_server import ACCOUNT, FileServer, hand_over, listening, server_folder

CONFIGURATION = """
ListenAddress 127.0.0.1:{port}
HostKey {home}/ed25519
HostKey {home}/ecdsa
AuthorizedKeysFile {home}/client.pub
PidFile none
LogLevel VERBOSE
StrictModes no
UsePAM no
PasswordAuthentication no
KbdInteractiveAuthentication no
DisableForwarding yes
PermitUserRC no
MaxStartups {max_startups}
Subsystem sftp internal-sftp
ForceCommand internal-sftp -d {home}/files
"""


class Sshd(FileServer, frozen=True, kw_only=True):
    """`key` is the file with the client's private key. `host_key` is a fingerprint; `second_host_key` is a public key
    of another type. The login leads into `root`."""

    key: Path
    host_key: str
    second_host_key: str

    def url(self, folder: Path | str, port: int | None = None) -> str:
        return f"sftp://{ACCOUNT.pw_name}@127.0.0.1:{port or self.port}{folder}"


@contextlib.contextmanager
def running_sshd(max_startups: str = "100") -> Iterator[Sshd]:
    with server_folder() as home:
        for name, kind in (("ed25519", "ed25519"), ("ecdsa", "ecdsa"), ("client", "ed25519")):
            _keygen("-q", "-t", kind, "-N", "", "-C", "test", "-f", str(home / name))
        for name in ("ed25519", "ecdsa", "client.pub"):
            hand_over(home / name)
        port = free_port()
        (home / "sshd_config").write_text(CONFIGURATION.format(home=home, port=port, max_startups=max_startups))
        command = ["/usr/sbin/sshd", "-D", "-e", "-f", str(hand_over(home / "sshd_config"))]
        with listening(command, port, home / "log"):
            yield Sshd(
                root=home / "files",
                port=port,
                key=home / "client",
                host_key=_keygen("-lf", str(home / "ed25519.pub")).split()[1],
                second_host_key=(home / "ecdsa.pub").read_text().strip(),
            )


def _keygen(*arguments: str) -> str:
    return subprocess.run(["ssh-keygen", *arguments], capture_output=True, check=True, text=True).stdout
