"""Debian's slapd on ports of the loopback, with all its files in a temporary folder."""

import socket
import subprocess
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct
from support.certificates import Authority, Pair
from support.ports import free_port

BASE = "dc=example,dc=org"
_CONFIG = """
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
attributetype (1.2.840.113556.1.4.221 NAME 'sAMAccountName' EQUALITY caseIgnoreMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.15)
attributetype (1.2.840.113556.1.4.656 NAME 'userPrincipalName' EQUALITY caseIgnoreMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.15)
attributetype (1.2.840.113556.1.4.2 NAME 'objectGUID' EQUALITY octetStringMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.40)
sizelimit size.soft=500 size.hard=500 size.prtotal=1100
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload memberof
allow bind_anon_dn
{tls}
database mdb
suffix "{base}"
directory {folder}/data
dbnosync
access to attrs=userPassword by * auth
access to * by users read by * auth
"""


class Slapd(Struct, frozen=True):
    """`port` offers StartTLS. `ca` vouches for `pair`, which is for 127.0.0.1."""

    port: int
    tls_port: int
    ca: Path
    pair: Pair


def entry(dn: str, **attributes: str | bytes | list[str]) -> str:
    """An entry below BASE as LDIF."""
    values = [
        (name, one) for name, value in attributes.items() for one in (value if isinstance(value, list) else [value])
    ]
    lines = [("dn", f"{dn},{BASE}" if dn else BASE), *values]
    encoded = [(name, b64encode(value if isinstance(value, bytes) else value.encode())) for name, value in lines]
    return "".join(f"{name}:: {value.decode()}\n" for name, value in encoded) + "\n"


@contextmanager
def running_slapd(folder: Path, entries: str, *, has_tls: bool = True) -> Iterator[Slapd]:
    """Like Active Directory, it accepts a bind with a name and no password, and only users may search. `memberOf` has
    the values of the entries."""
    authority = Authority(folder / "tls")
    server = Slapd(free_port(), free_port(), authority.cert, authority.issue("server"))
    tls = f"TLSCertificateFile {server.pair.cert}\nTLSCertificateKeyFile {server.pair.key}" if has_tls else ""
    (folder / "data").mkdir()
    (folder / "conf").write_text(_CONFIG.format(folder=folder, base=BASE, tls=tls))
    root = entry("", objectClass=["dcObject", "organization"], o="Example", dc="example")
    subprocess.run(["/usr/sbin/slapadd", "-q", "-f", folder / "conf"], input=(root + entries).encode(), check=True)
    urls = f"ldap://127.0.0.1:{server.port}" + (f" ldaps://127.0.0.1:{server.tls_port}" if has_tls else "")
    with subprocess.Popen(["/usr/sbin/slapd", "-d", "0", "-f", folder / "conf", "-h", urls]) as process:
        try:
            _wait_for_port(server.tls_port if has_tls else server.port, process)
            yield server
        finally:
            process.kill()


def _wait_for_port(port: int, process: subprocess.Popen[bytes]) -> None:
    until = time.monotonic() + 120
    while True:
        assert process.poll() is None and time.monotonic() < until, "slapd does not start"
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return
        time.sleep(0.05)
