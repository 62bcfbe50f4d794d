"""GnuPG as a partner uses it, with a home in a temporary folder."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PASSPHRASE = "grüne Wiese 7"
_OPTIONS = ("--batch", "--yes", "--quiet", "--disable-dirmngr", "--trust-model=always", "--pinentry-mode=loopback")


class GnuPG:
    """Has the keys of all parties, by their names. Only the key `esb` has a passphrase."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.fingerprints: dict[str, str] = {}

    def run(
        self, *arguments: str, given: bytes = b"", passphrase: str = PASSPHRASE
    ) -> subprocess.CompletedProcess[bytes]:
        command = ["gpg", f"--homedir={self.home}", *_OPTIONS, f"--passphrase={passphrase}", *arguments]
        done = subprocess.run(command, input=given, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr
        return done

    def new_key(
        self, name: str, *options: str, kind: str = "future-default", use: str = "default", ends: str = "never"
    ) -> None:
        arguments = (*options, "--status-fd=1", "--quick-gen-key", f"<{name}@example.org>", kind, use, ends)
        lines = self.run(*arguments, passphrase=PASSPHRASE if name == "esb" else "").stdout.decode().splitlines()
        self.fingerprints[name] = next(line.split()[3] for line in lines if "KEY_CREATED" in line)

    def add_subkey(self, name: str, kind: str, use: str, ends: str, *options: str) -> None:
        self.run(*options, "--quick-add-key", self.fingerprints[name], kind, use, ends, passphrase="")

    def revoke(self, name: str) -> None:
        certificate = (self.home / "openpgp-revocs.d" / f"{self.fingerprints[name]}.rev").read_bytes()
        self.run("--import", given=certificate.replace(b":-----BEGIN", b"-----BEGIN"))

    def public(self, *names: str) -> str:
        return "".join(self.run("--armor", "--export", self.fingerprints[name]).stdout.decode() for name in names)

    def private(self, *names: str) -> str:
        return self.run("--armor", "--export-secret-keys", *map(self.fingerprints.__getitem__, names)).stdout.decode()

    def wrap(self, content: bytes, *options: str, to: str = "esb", by: str = "bank") -> bytes:
        """Encrypts for the keys in `to` and signs with those in `by`; both are names between spaces."""
        arguments = [f"--recipient={self.fingerprints[name]}" for name in to.split()] + ["--encrypt"] * bool(to)
        arguments += [f"--local-user={self.fingerprints[name]}" for name in by.split()] + ["--sign"] * bool(by)
        return self.run(*options, *arguments, given=content).stdout

    def unwrap(self, body: bytes) -> tuple[bytes, list[str]]:
        """The content, and the names of the keys that have signed it."""
        done = self.run("--status-fd=2", "--decrypt", given=body)
        signers = [line.split()[-1] for line in done.stderr.decode().splitlines() if "VALIDSIG" in line]
        return done.stdout, [name for name, found in self.fingerprints.items() if found in signers]


@contextmanager
def gnupg() -> Iterator[GnuPG]:
    """GnuPG with the keys `esb` and `bank`."""
    with tempfile.TemporaryDirectory(dir="/tmp") as home:  # the path of a socket must be short
        Path(home, "gpg-agent.conf").write_text("disable-scdaemon\ns2k-count 65536\n")
        try:
            peer = GnuPG(Path(home))
            for name in ("esb", "bank"):
                peer.new_key(name, "--faked-system-time=20200101T000000")
            yield peer
        finally:
            for action in (["--kill", "gpg-agent"], ["--remove-socketdir"]):
                subprocess.run(["gpgconf", f"--homedir={home}", *action], check=False, capture_output=True)
