"""Debian's Samba as a domain controller of Active Directory, with only its LDAP service and no DNS.

Its ports are fixed, so that it needs root, and gets an address of its own in 127.0.0.0/8.
"""

import contextlib
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import Struct
from support.certificates import Authority

DOMAIN = "corp.example"
BASE = "DC=corp,DC=example"
LDAPS_PORT = 636
FOLDERS = (
    "private dir", "lock directory", "state directory", "cache directory", "pid directory", "ncalrpc dir",
    "binddns dir", "winbindd socket directory", "ntp signd socket directory",
)  # fmt: skip
CONFIGURATION = """[global]
server role = active directory domain controller
server services = ldap
netbios name = DC1
workgroup = CORP
realm = {domain}
interfaces = {host}/8
bind interfaces only = yes
enable core files = no
logging = file
log file = {home}/log
tls cafile = {ca}
tls certfile = {pair.cert}
tls keyfile = {pair.key}
vfs objects = acl_xattr xattr_tdb
xattr_tdb:file = {home}/xattr.tdb
{folders}
[sysvol]
path = {home}/sysvol
[netlogon]
path = {home}/sysvol/scripts
"""
_ADD_ENTRIES = """
import sys
from samba.auth import system_session
from samba.param import LoadParm
from samba.samdb import SamDB
settings = LoadParm()
settings.load(sys.argv[1])
database = SamDB(settings.samdb_url(), session_info=system_session(), lp=settings)
database.transaction_start()
database.modify_ldif(sys.stdin.read())
database.transaction_commit()
"""


class DomainController(Struct, frozen=True):
    """`ca` vouches for `host`."""

    host: str
    ca: Path


@contextlib.contextmanager
def running_domain_controller(changes: str) -> Iterator[DomainController]:
    """A new domain with these changes, which are LDIF with `changetype`."""
    if os.getuid() != 0:
        pytest.skip("the ports of a domain controller need root")
    host = f"127.89.{os.getpid() // 250 % 250}.{os.getpid() % 250 + 1}"
    with tempfile.TemporaryDirectory(prefix="esb-server-") as name:
        home = Path(name)
        ca = _provision(home, host, changes)
        command = ["/usr/sbin/samba", f"--configfile={home}/smb.conf", "--foreground", "--model=single"]
        with (home / "output").open("wb") as output:
            process = subprocess.Popen(
                [*command, "--no-process-group", "--debug-stdout"],
                stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0,
            )  # fmt: skip
        try:
            _wait_for_port(host, process, home / "output")
            yield DomainController(host, ca)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def _provision(home: Path, host: str, changes: str) -> Path:
    """Returns the certificate of the authority."""
    authority, file = Authority(home / "tls"), home / "smb.conf"
    pair = authority.issue("server", host)
    pair.key.chmod(0o600)
    for name in FOLDERS:
        (home / name.split()[0]).mkdir()
    folders = "\n".join(f"{name} = {home}/{name.split()[0]}" for name in FOLDERS)
    file.write_text(
        CONFIGURATION.format(domain=DOMAIN, host=host, home=home, ca=authority.cert, pair=pair, folders=folders)
    )
    names = [f"--realm={DOMAIN}", "--domain=CORP", "--host-name=dc1", f"--host-ip={host}", "--server-role=dc"]
    _run("/usr/bin/samba-tool", "domain", "provision", f"--configfile={file}", "--dns-backend=NONE", *names)
    _run("/usr/bin/python3", "-c", _ADD_ENTRIES, str(file), text=changes)
    return authority.cert


def _run(*command: str, text: str = "") -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-2000:]


def _wait_for_port(host: str, process: subprocess.Popen[bytes], log: Path) -> None:
    end = time.monotonic() + 120
    while True:
        assert process.poll() is None and time.monotonic() < end, f"samba does not start: {log.read_text()}"
        with socket.socket() as probe:
            if probe.connect_ex((host, LDAPS_PORT)) == 0:
                return
        time.sleep(0.05)
