"""The keys of one step. They are imported at their first use, and again when a secret has changed."""

import math
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Final, Literal

from esb_plugins.steps.pgp.gnupg import SHORT_TIMEOUT_S, GpgFault, Home
from msgspec import Struct

from esb import Context, EsbError, OptionError, Parked, describe

MAX_HOME_AGE_S: Final = 86_400.0
"""An older home is made anew, before a cleaner of temporary files removes a part of it."""
MIN_BYTES_PER_S: Final = 200_000
"""gpg has a second for this many bytes of its input."""
FAULT_CODE: Final = "M862"

Role = Literal["decrypt", "verify", "encrypt", "sign"]


class PgpKey(Struct, frozen=True):
    """An OpenPGP primary key with its subkeys.

    `ends` has the time until which it encrypts ("e") and signs ("s"). A time is infinite if the key never expires, and
    missing if all keys for that purpose are revoked or there is none.
    """

    fingerprint: str
    is_private: bool
    ends: dict[str, float]


def read_listing(listing: str) -> list[PgpKey]:
    """The keys in the output of `gpg --with-colons`."""
    groups: list[list[list[str]]] = []
    for fields in (line.split(":") for line in listing.split("\n")):
        if fields[0] in ("pub", "sec"):
            groups.append([])
        if groups:
            groups[-1].append(fields)
    return [_read_key(records) for records in groups]


def _read_key(records: list[list[str]]) -> PgpKey:
    primary = records[0]
    usable = [fields for fields in records if fields[0] in ("pub", "sec", "sub", "ssb") and _is_valid(fields)]
    ends: dict[str, float] = {}
    if _is_valid(primary):
        for fields in usable:
            for purpose in {"e", "s"} & set(fields[11]):
                ends[purpose] = max(ends.get(purpose, 0.0), min(_end(fields), _end(primary)))
    return PgpKey(next(fields[9] for fields in records if fields[0] == "fpr"), primary[0] == "sec", ends)


def _is_valid(fields: list[str]) -> bool:
    return fields[1] not in ("r", "i")


def _end(fields: list[str]) -> float:
    return float(fields[6]) if fields[6] else math.inf


class NoSecret(GpgFault):
    """A secret cannot be read."""


class KeyUse(Struct, frozen=True):
    """A secret that holds OpenPGP keys, and their role.

    We encrypt and sign with all of them; a sender may use any one.
    """

    secret: str
    role: Role
    passphrase: str | None = None

    @property
    def is_private(self) -> bool:
        return self.role in ("decrypt", "sign")

    def end(self, keys: Sequence[PgpKey]) -> float:
        """Returns the time from which the keys can no longer be used in this role, or infinity if they never expire."""
        purpose = "e" if self.role in ("encrypt", "decrypt") else "s"
        ends = [key.ends[purpose] for key in keys if purpose in key.ends]
        return (min if self.role in ("encrypt", "sign") else max)(ends, default=math.inf)


class Imported(Struct, frozen=True):
    """The OpenPGP keys of a step, imported into a home folder of gpg.

    `texts` are the values of the secrets that held them.
    """

    home: Home
    texts: Sequence[str]
    keys: Mapping[Role, Sequence[PgpKey]]
    passphrase: str
    since: float

    def fingerprints(self, role: Role) -> list[str]:
        return [key.fingerprint for key in self.keys.get(role, ())]


class Keyring:
    """Imports and caches the OpenPGP keys of one step.

    Its methods block, and may run in several threads at once.
    """

    def __init__(self, uses: Sequence[KeyUse], context: Context) -> None:
        self.uses = uses
        self._context = context
        self._lock = threading.Lock()
        self._imported: Imported | None = None
        self._replaced: list[Home] = []
        self._users = 0

    def load(self) -> Imported:
        """Returns the imported keys, and imports them anew if a secret has changed or the home is stale. They stay
        usable until the end of `working`. Raises GpgFault or OSError.
        """
        texts = [self._read(use.secret) for use in self.uses]
        passphrase = "".join(self._read(use.passphrase) for use in self.uses if use.passphrase)
        with self._lock:
            known = self._imported
            if known is None or (known.texts, known.passphrase) != (texts, passphrase) or _is_stale(known):
                self._imported = self._import(texts, passphrase)
                self._replaced += [] if known is None else [known.home]
                return self._imported
            return known

    def _read(self, secret: str) -> str:
        try:
            return self._context.secret(secret)
        except EsbError as error:
            raise NoSecret(str(error)) from error

    def _import(self, texts: Sequence[str], passphrase: str) -> Imported:
        home = Home()
        try:
            keys = {use.role: _import_keys(home, use, text) for use, text in zip(self.uses, texts, strict=True)}
        except BaseException:
            home.close()
            raise
        return Imported(home, texts, keys, passphrase, time.monotonic())

    @contextmanager
    def working(self, size: int = 0) -> Iterator[float]:
        """Surrounds a use of gpg, and yields the seconds that it may take for `size` bytes.

        A fault of gpg, a key or the disk parks the message. If it counted as bad data, the message could be refused to
        its sender.
        """
        seconds = SHORT_TIMEOUT_S + size / MIN_BYTES_PER_S
        try:
            with self._context.waiting(seconds + SHORT_TIMEOUT_S), self._using():
                yield seconds
        except (GpgFault, OSError) as error:
            raise Parked(f"{FAULT_CODE} {describe(error)}") from error

    @contextmanager
    def _using(self) -> Iterator[None]:
        """Counts a thread as a user of gpg during the block.

        The last user closes the gpg home folders of replaced keys.
        """
        with self._lock:
            self._users += 1
        try:
            yield
        finally:
            with self._lock:
                self._users -= 1
                while self._replaced and not self._users:
                    self._replaced.pop().close()

    def ends(self) -> dict[str, float]:
        """Returns the expiry time of the keys in each secret, for those that expire."""
        with suppress(GpgFault, OSError), self._using():  # the next message is parked with the reason
            keys = self.load().keys
            return {str(use.secret): end for use in self.uses if (end := use.end(keys[use.role])) < math.inf}
        return {}

    def close(self) -> None:
        if self._imported is not None:
            self._imported.home.close()


def _is_stale(imported: Imported) -> bool:
    return time.monotonic() - imported.since > MAX_HOME_AGE_S or not (imported.home.folder / "pubring.kbx").exists()


def check_keys(use: KeyUse, text: str) -> None:
    """Raises OptionError if a secret lacks the kind of key that its use needs."""
    try:
        with closing(Home()) as home:
            _list_keys(home, use, _with_line_ends(text))
    except (GpgFault, OSError) as error:
        raise OptionError("key", describe(error)) from error


def _with_line_ends(text: str) -> str:
    """A key from a variable of the environment may have only one line."""
    return (text if "\n" in text else text.replace("\\n", "\n")) + "\n"


def _list_keys(home: Home, use: KeyUse, text: str) -> list[PgpKey]:
    """Returns the OpenPGP keys of one secret.

    Raises GpgFault for a text without the kind of key, public or private, that its use needs.
    """
    kind, export = ("private", "--export-secret-keys") if use.is_private else ("public", "--export")
    # gpg cannot list a key that has ended without a trust database, which only this trust model creates.
    show = ["--no-autostart", "--trust-model=pgp", "--with-colons", "--show-keys"]
    keys = read_listing(home.run_on_text(show, text)[1])
    if not keys or any(key.is_private != use.is_private for key in keys):
        raise GpgFault(f"{use.secret} is not a {kind} key. Put the output of gpg --armor {export} into the secret")
    return keys


def _import_keys(home: Home, use: KeyUse, secret: str) -> list[PgpKey]:
    """Imports the OpenPGP keys of one secret into gpg's home folder, and returns them. Raises GpgFault."""
    text = _with_line_ends(secret)
    keys = _list_keys(home, use, text)
    report, _ = home.run_on_text(["--import"] if use.is_private else ["--no-autostart", "--import"], text)
    if {line[-1] for line in report.lines("IMPORT_OK")} != {key.fingerprint for key in keys}:
        raise GpgFault(f"the key in {use.secret} cannot be imported: {report.error}")
    return keys
