"""Debian's Dovecot on ports of the loopback, with all its files in a temporary folder."""

import getpass
import grp
import imaplib
import os
import pwd
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct
from support.certificates import Authority
from support.ports import free_port

PASSWORD = 'ge"heim-ä'
_CONFIG = """
base_dir = {folder}/run
state_dir = {folder}/state
log_path = {folder}/log
listen = 127.0.0.1
protocols = imap
ssl_cert = <{folder}/tls/server.pem
ssl_key = <{folder}/tls/server.key
auth_failure_delay = 0
default_internal_user = {user}
default_internal_group = {group}
default_login_user = {user}
first_valid_uid = 1
mail_location = maildir:{folder}/mail/%u
mail_fsync = never
passdb {{
  driver = passwd-file
  args = {folder}/users
}}
userdb {{
  driver = static
  args = uid={user} gid={group} home={folder}/mail/%u
}}
service anvil {{
  chroot =
  unix_listener anvil-auth-penalty {{
    mode = 0
  }}
}}
service imap-login {{
  chroot =
  inet_listener imap {{
    port = {port}
  }}
  inet_listener imaps {{
    port = {tls_port}
  }}
}}
{more}
"""


class Dovecot(Struct, frozen=True):
    """`ca` vouches for its certificate."""

    folder: Path
    port: int
    tls_port: int
    ca: Path

    def new_user(self) -> str:
        """One of 100, with an empty mailbox and PASSWORD."""
        name = next(f"u{number}" for number in range(100) if not (self.folder / "mail" / f"u{number}").exists())
        self.mails(name)
        return name

    @contextmanager
    def client(self, user: str) -> Iterator[imaplib.IMAP4]:
        with imaplib.IMAP4("127.0.0.1", self.port, timeout=120) as client:
            client.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.authenticate("PLAIN", lambda _: f"\0{user}\0{PASSWORD}".encode())
            yield client

    def put(self, user: str, *mails: bytes, flags: str = "") -> None:
        with self.client(user) as client:
            for mail in mails:
                assert client.append("INBOX", flags, "", mail)[0] == "OK"

    def mails(self, user: str, folder: str = "INBOX", search: str = "ALL") -> int:
        """How many the folder has."""
        with self.client(user) as client:
            return len(client.search(None, search)[1][0].split()) if client.select(folder)[0] == "OK" else 0


@contextmanager
def dovecot(more: str = "") -> Iterator[Dovecot]:
    """`more` is added to its configuration. Dovecot reads no mail as root, and then runs as nobody."""
    account = pwd.getpwnam("nobody" if os.getuid() == 0 else getpass.getuser())
    with tempfile.TemporaryDirectory(prefix="dovecot-") as name:
        folder = Path(name)
        folder.chmod(0o755)
        authority = Authority(folder / "tls")
        authority.issue("server")
        server = Dovecot(folder, free_port(), free_port(), authority.cert)
        (folder / "mail").mkdir()
        os.chown(folder / "mail", account.pw_uid, account.pw_gid)
        (folder / "users").write_text("".join(f"u{number}:{{PLAIN}}{PASSWORD}\n" for number in range(100)), "utf-8")
        (folder / "users").chmod(0o644)
        names = {"user": account.pw_name, "group": grp.getgrgid(account.pw_gid).gr_name, "more": more}
        (folder / "conf").write_text(_CONFIG.format(folder=folder, port=server.port, tls_port=server.tls_port, **names))
        with subprocess.Popen(["/usr/sbin/dovecot", "-F", "-c", folder / "conf"], start_new_session=True) as process:
            try:
                _wait_for_port(server.tls_port, process)
                yield server
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)


def _wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    until = time.monotonic() + 120
    while True:
        assert process.poll() is None and time.monotonic() < until, "Dovecot does not start"
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.05)
