"""Debian's vsftpd on the loopback: plain, with explicit TLS, or with implicit TLS.

A login of its own would need a system account, so the user is `anonymous`, for whom vsftpd checks a list of passwords.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

from support.certificates import Authority
from support.ports import free_port
from support.servers.file_server import FileServer, hand_over, listening, server_folder

PASSWORD = "correct-horse-7"
CONFIGURATION = """listen=YES
listen_address=127.0.0.1
listen_port={port}
run_as_launching_user=YES
seccomp_sandbox=NO
isolate=NO
isolate_network=NO
anonymous_enable=YES
anon_root={home}/files
secure_email_list_enable=YES
email_password_file={home}/passwords
delay_failed_login=0
write_enable=YES
anon_upload_enable=YES
anon_mkdir_write_enable=YES
anon_other_write_enable=YES
anon_world_readable_only=NO
anon_umask=022
"""
WITH_TLS = """ssl_enable=YES
allow_anon_ssl=YES
force_anon_logins_ssl=YES
force_anon_data_ssl=YES
require_ssl_reuse=YES
strict_ssl_read_eof=YES
rsa_cert_file={cert}
rsa_private_key_file={key}
"""


class Vsftpd(FileServer, frozen=True, kw_only=True):
    """`ca` is the authority of its certificate."""

    ca: Path | None

    def url(self, folder: Path | str, port: int | None = None) -> str:
        return f"{'ftps' if self.ca else 'ftp'}://anonymous@127.0.0.1:{port or self.port}{folder}"


@contextlib.contextmanager
def running_vsftpd(tls: Literal["none", "explicit", "implicit"] = "explicit", more: str = "") -> Iterator[Vsftpd]:
    """`more` are further lines of its configuration."""
    with server_folder() as home:
        port, ca = free_port(), None
        text = CONFIGURATION.format(home=home, port=port) + more
        if tls != "none":
            authority = Authority(home)
            pair, ca = authority.issue("server"), authority.cert
            text += WITH_TLS.format(cert=hand_over(pair.cert), key=hand_over(pair.key))
            text += "implicit_ssl=YES\n" if tls == "implicit" else ""
        (home / "passwords").write_text(f"{PASSWORD}\n")
        hand_over(home / "passwords")
        (home / "vsftpd.conf").write_text(text)
        with listening(["/usr/sbin/vsftpd", str(hand_over(home / "vsftpd.conf"))], port, home / "log"):
            yield Vsftpd(root=home / "files", port=port, ca=ca)
