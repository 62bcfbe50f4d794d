"""The options of `sftp`, `ftp` and `smb`, and their checks."""

import base64
import hashlib
import re
from typing import Annotated, Final

from esb_plugins.adapters.remote_files.address import IMPLICIT_TLS_PORT, SMB_HINT, Address, parse_address, resolve
from esb_plugins.file_kit import file_names
from esb_plugins.file_kit.archives import Unpack
from esb_plugins.file_kit.file_modes import parse_mode
from esb_plugins.file_kit.file_names import check_match
from esb_plugins.file_kit.file_order import Order
from esb_plugins.file_kit.markers import check_trigger
from esb_plugins.file_kit.source_rules import TODAY_PLACEHOLDER, After, check_outcome_folders
from esb_plugins.file_kit.target_rules import Compression, Exists, check_marker, check_server, fixed_folder
from esb_plugins.file_kit.unpacking import check_unpack
from msgspec import Meta, Struct
from msgspec.structs import replace

from esb import Duration, FolderTemplate, NameTemplate, OptionError, Secret, Size, Tls

_FINGERPRINT: Final = re.compile(r"(?<!\S)SHA256:[A-Za-z0-9+/]{43}(?==?(?!\S))")
_PUBLIC_KEY: Final = re.compile(r"(?<!\S)AAAA(?:[A-Za-z0-9+/]{4}){8,}(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?(?!\S)")
DEFAULT_SETTLED_S: Final = 10.0
SFTP_REQUESTS: Final = 16
OBJECT_REQUESTS: Final = 8


class ServerOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options that all sources and targets for a file server have.

    `connect` limits connecting and logging in, `answer_timeout` each later wait for the server.
    """

    url: str
    password: Secret | None = None
    connect: Duration = Duration(20)
    answer_timeout: Duration = Duration(60)

    @property
    def requests_per_session(self) -> int:
        """How many operations one session of the protocol can carry at a time."""
        return 1


class SourceOptions(ServerOptions, frozen=True, kw_only=True):
    """The options of a source of remote files, for any protocol.

    `after` decides about a file whose message is stored. `rename`: a file gets a name of esb's own before it is read.
    """

    match: str | tuple[str, ...] = "*"
    settled: Duration | None = None
    order: Order = "path"
    trigger: str | None = None
    recursive: bool = False
    unpack: bool | Unpack = False
    after: After = "move"
    rename: bool = True
    done: str = "done"
    bad: str = "bad"
    max_size: Size = Size(10_000_000_000)

    @property
    def settled_s(self) -> float:
        """The seconds for which each file must stay unchanged before it is read.

        Without a written `settled` some wait longer (`EndWait`).
        """
        return DEFAULT_SETTLED_S if self.settled is None else self.settled

    @property
    def is_atomic(self) -> bool:
        """Whether a file is listed only when its upload is complete."""
        return False

    @property
    def renames(self) -> bool:
        """Whether the source claims a file by renaming it before it reads it."""
        return self.rename and self.after != "leave"

    @property
    def moves(self) -> bool:
        """Whether files can move to `done` and `bad`."""
        return self.renames

    @property
    def rename_overwrites(self) -> bool:
        """Whether the protocol lets a rename replace a file."""
        return False


class ObjectSourceOptions(SourceOptions, frozen=True, kw_only=True):
    """The options of a source that reads an object store.

    Such a store cannot rename, but its session reads, moves and deletes only the listed version. A local folder that is
    only read has these options too, and its paths count from `base`.
    """

    address: Address
    base: str = ""

    @property
    def requests_per_session(self) -> int:
        return OBJECT_REQUESTS

    @property
    def is_atomic(self) -> bool:
        return True

    @property
    def renames(self) -> bool:
        return False

    @property
    def moves(self) -> bool:
        return self.after != "leave"


class TargetOptions(ServerOptions, frozen=True, kw_only=True):
    """The options of a target for remote files, for any protocol.

    `exists` decides about a file name that is in use. `receipts`: a folder that remembers the deliveries. `rename`: a
    file is uploaded under a temporary name. `verify`: its size is compared afterwards.
    """

    url: FolderTemplate
    name: NameTemplate = NameTemplate("{message.id}")
    exists: Exists = "error"
    compression: Compression = "none"
    trigger: str | None = None
    receipts: str | bool | None = None
    rename: bool = True
    verify: bool = True
    connections: Annotated[int, Meta(ge=1)] | None = None


class SftpSourceOptions(SourceOptions, frozen=True, kw_only=True):
    """The options of the source `sftp`."""

    host_key: str | tuple[str, ...] = ()
    key: Secret | None = None
    passphrase: Secret | None = None
    legacy: bool = False

    @property
    def requests_per_session(self) -> int:
        return SFTP_REQUESTS


class SftpTargetOptions(TargetOptions, frozen=True, kw_only=True):
    """The options of the target `sftp`."""

    host_key: str | tuple[str, ...] = ()
    key: Secret | None = None
    passphrase: Secret | None = None
    legacy: bool = False
    mode: str | None = None

    @property
    def requests_per_session(self) -> int:
        return SFTP_REQUESTS


class FtpSourceOptions(SourceOptions, frozen=True, kw_only=True):
    """The options of the source `ftp`."""

    tls: Tls | None = None
    implicit: bool | None = None
    legacy: bool = False
    ascii: bool = False
    site: str | tuple[str, ...] = ()

    @property
    def rename_overwrites(self) -> bool:
        return True


class FtpTargetOptions(TargetOptions, frozen=True, kw_only=True):
    """The options of the target `ftp`."""

    tls: Tls | None = None
    implicit: bool | None = None
    legacy: bool = False
    ascii: bool = False
    site: str | tuple[str, ...] = ()


class SmbSourceOptions(SourceOptions, frozen=True, kw_only=True):
    """The options of the source `smb`."""

    user: str = ""
    encrypt: bool = True


class SmbTargetOptions(TargetOptions, frozen=True, kw_only=True):
    """The options of the target `smb`."""

    user: str = ""
    encrypt: bool = True


SmbOptions = SmbSourceOptions | SmbTargetOptions
SftpOptions = SftpSourceOptions | SftpTargetOptions
FtpOptions = FtpSourceOptions | FtpTargetOptions


def address_of(options: ServerOptions) -> Address:
    """Returns the server and the fixed folder that the options name. Raises OptionError."""
    if isinstance(options, ObjectSourceOptions):
        return options.address
    url = fixed_folder(options.url)
    if isinstance(options, FtpOptions):
        return parse_address(url, ("ftps", "ftp"), implicit=bool(options.implicit))
    if isinstance(options, SmbOptions):
        address = parse_address(url, ("smb",), user=options.user)
        return replace(address, user=address.user.replace(";", "\\"))  # a URL has DOMAIN;NAME
    return parse_address(url, ("sftp",))


def mode_of(options: TargetOptions) -> int | None:
    """Returns the permission bits of the option `mode`, or None without it. Only SFTP has this option.

    Raises OptionError.
    """
    return parse_mode(options.mode) if isinstance(options, SftpTargetOptions) else None


def is_implicit(options: FtpOptions) -> bool:
    """Whether TLS begins with the first byte, and not with the command AUTH TLS."""
    address = address_of(options)
    by_port = address.scheme == "ftps" and address.port == IMPLICIT_TLS_PORT
    return by_port if options.implicit is None else options.implicit


def pinned_fingerprints(options: SftpOptions) -> frozenset[str]:
    """The fingerprints of `host_key`, which may be given as such or as public keys. Raises OptionError."""
    address = address_of(options)
    hint = (
        'write host_key = "SHA256:..." as the owner of the server gives it. '
        f"`ssh-keyscan -p {address.port} {address.host} | ssh-keygen -lf -` shows what the server presents"
    )
    if not options.host_key:
        raise OptionError("url", "host_key is missing: without it anybody could pose as the server", hint)
    found = set()
    for text in file_names.as_patterns(options.host_key):
        if fingerprint := _FINGERPRINT.search(text):
            found.add(fingerprint[0])
        elif key := _PUBLIC_KEY.search(text):
            digest = hashlib.sha256(base64.b64decode(key[0])).digest()
            found.add("SHA256:" + base64.b64encode(digest, padded=False).decode())
        else:
            raise OptionError("host_key", "host_key is neither a SHA256 fingerprint nor a public key", hint)
    return frozenset(found)


def check_options(options: ServerOptions) -> None:
    """Raises OptionError for options that are invalid for their protocol, or for a source or target."""
    address = address_of(options)
    if isinstance(options, SftpOptions):
        _check_sftp(options)
    if isinstance(options, FtpOptions):
        _check_ftp(options, address)
    if isinstance(options, SmbOptions):
        _check_smb(options, address)
    if isinstance(options, SourceOptions):
        _check_source(options, address)
    if isinstance(options, TargetOptions):
        _check_target(options, address)


def _check_target(options: TargetOptions, address: Address) -> None:
    check_server(options.url)
    check_marker(options)
    mode_of(options)
    if options.receipts is True:
        raise OptionError(
            "receipts",
            "receipts names a folder on the server, so it cannot be true",
            'write receipts = "~/esb-receipts"',
        )
    if isinstance(options.receipts, str):
        _check_other_folder("receipts", options.receipts, address)


def _check_sftp(options: SftpOptions) -> None:
    pinned_fingerprints(options)
    if options.key is None and options.password is None:
        raise OptionError("url", "the login is missing", 'write key = "secret:NAME" or password = "secret:NAME"')
    if options.key is None and options.passphrase is not None:
        raise OptionError(
            "passphrase", "passphrase is for a key, but key is not set", "for the password of the user write password"
        )


def _check_ftp(options: FtpOptions, address: Address) -> None:
    if address.scheme == "ftp" and (options.tls is not None or options.implicit):
        raise OptionError("url", "ftp:// is not encrypted, so tls and implicit have no effect", "write ftps://")
    if address.scheme == "ftp" and options.legacy:
        raise OptionError("legacy", "ftp:// is not encrypted, so legacy has no effect", "write ftps://")
    if not all(command.strip() and command.isprintable() for command in file_names.as_patterns(options.site)):
        raise OptionError("site", "a SITE command must be one line of text", 'write site = ["RECFM=FB", "LRECL=80"]')
    if isinstance(options, TargetOptions) and options.ascii and options.verify:
        raise OptionError(
            "ascii", "with ascii the server converts the text, so the upload cannot be compared", "write verify = false"
        )
    if isinstance(options, TargetOptions) and options.ascii and options.compression != "none":
        raise OptionError("ascii", "the server would convert the packed bytes as text", "leave ascii out")
    if options.tls is not None:
        options.tls.check(listens=False)


def _check_smb(options: SmbOptions, address: Address) -> None:
    if not address.folder.startswith("/") or not address.share or "\\" in address.folder:
        raise OptionError("url", "the URL must name a share, and have / between its folders", SMB_HINT)
    if options.user and address.user != options.user.replace(";", "\\"):
        raise OptionError("user", "the URL has another user than the option user", "leave out one of them")
    if options.password is None:
        raise OptionError("url", "the password is missing", 'write password = "secret:NAME"')
    is_source = isinstance(options, SmbSourceOptions)
    folder_options = ("done", "bad") if is_source else ("receipts",)
    for option in folder_options:
        path = str(getattr(options, option) or ".")
        if "\\" in path or resolve(path, f"/{address.share}", address.folder).split("/")[1] != address.share:
            hint = f'write a subfolder, or a path that begins with "/{address.share}/"'
            raise OptionError(option, f"{option} must be a folder of the same share, with /", hint, code="E240")


def _check_source(options: SourceOptions, address: Address) -> None:
    check_match(options.match)
    check_trigger(options.trigger)
    check_unpack(options.unpack)
    _check_other_folder("done", options.done.replace(TODAY_PLACEHOLDER, "today"), address)
    _check_other_folder("bad", options.bad.replace(TODAY_PLACEHOLDER, "today"), address)
    check_outcome_folders(options.after, options.done, options.bad, moves=options.moves)
    if not options.rename and options.after == "move":
        raise OptionError("rename", "a file cannot be moved without renaming it", 'write after = "delete" or "leave"')
    if not options.rename and options.after == "delete" and options.trigger is not None:
        raise OptionError("trigger", "a trigger file cannot be removed safely with rename = false", "use settled")


def _check_other_folder(option: str, path: str, address: Address) -> None:
    """Raises OptionError unless `done`, `bad` or `receipts` is a plain path of another folder than the URL's."""
    home = f"/{address.share}" if address.scheme in ("smb", "s3") else "/~"
    own = resolve(address.folder, home)
    is_own = address.folded(resolve(path, home, own)) == address.folded(own)
    if ".." in path.split("/") or "{" in path or not path.isprintable() or is_own:
        hint = 'write a subfolder, or a path that begins with "/" or "~/"'
        raise OptionError(option, f"{option} must be another folder than the URL names, without ..", hint, code="E240")


def exclusive_names(options: SourceOptions) -> list[str]:
    """The files that a source removes, for the check that no other source removes the same."""
    if options.after == "leave":
        return []
    address = address_of(options)
    place = address.folded(str(address)).rstrip("/")
    claimed = [f"{pattern.lower()} in folder {place}" for pattern in file_names.as_patterns(options.match)]
    return [*claimed, *(f"{files}/*" for files in claimed)] if options.recursive else claimed
