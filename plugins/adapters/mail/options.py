"""The options of the mail adapters, and their checks."""

import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import PurePath
from typing import Final, Literal
from urllib.parse import unquote, urlsplit

from esb_plugins.adapters.mail.addresses import count_entries, parse_addresses
from esb_plugins.adapters.mail.content_ids import shown_names
from esb_plugins.file_kit.archives import Unpack
from esb_plugins.file_kit.unpacking import check_unpack, is_unpacked
from msgspec import Struct, field

from esb import (
    Context,
    Duration,
    HeaderTemplate,
    HtmlTemplate,
    NameTemplate,
    OptionError,
    PortOptions,
    Remote,
    Secret,
    Size,
    Template,
    Tls,
    split_address,
)

MAX_MAIL_BYTES: Final = Size(40_000_000)
"""Room for attachments of 25 MiB in Base64, which are 36 MB, and for a text."""

_PORTS: Final = frozendict({"smtp": 25, "smtps": 465, "imap": 143, "imaps": 993})
_LOOPBACK: Final = re.compile(r"localhost|127(\.\d+){3}|::1")
_OWN_HEADERS: Final = re.compile(r"from|to|cc|bcc|reply-to|subject|date|message-id|mime-version|content-.*|esb-.*")


class Server(Struct, frozen=True):
    """A mail server. `security`: TLS from the first byte, after the command STARTTLS, or not at all."""

    host: str
    port: int
    security: Literal["tls", "starttls", "none"]
    path: str = ""

    @property
    def remote(self) -> Remote:
        return Remote(self.host, self.port, self.security != "none")

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class ClientOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The connection to a mail server. Without the option `starttls`, TLS is required, except on this machine."""

    user: str | None = None
    password: Secret | None = None
    tls: Tls | None = None
    starttls: bool | None = None

    def server_at(self, protocol: str, url: str) -> Server:
        """Parses the URL of a mail server, and returns it with the kind of TLS that the options ask for.

        Raises OptionError for a wrong URL, and for options that do not fit it.
        """
        hint = f'write "{protocol}://HOST:PORT" or "{protocol}s://HOST:PORT"'
        if "@" in url:
            raise OptionError(protocol, "the URL has a login", 'write user = "NAME" and password = "secret:NAME"')
        try:
            parts = urlsplit(url.strip())
            host = parts.hostname
            port = parts.port
        except ValueError as error:
            raise OptionError(protocol, f'"{url}" is not a URL: {error}', hint) from error
        if parts.scheme not in (protocol, f"{protocol}s") or not host or parts.query or parts.fragment:
            raise OptionError(protocol, f'"{url}" is not the URL of a mail server', hint)
        if self.password is not None:
            _check_login(self.user, self.password)
        if self.tls is not None:
            self.tls.check(listens=False)
        security = self._security(host, is_implicit=parts.scheme != protocol)
        return Server(host, port or _PORTS[parts.scheme], security, unquote(parts.path).strip("/"))

    def check_login(self, context: Context) -> None:
        """Raises OptionError unless a user has either a password or the common option `auth`."""
        if context.auth is None and self.user is not None and self.password is None:
            hint = 'write password = "secret:NAME", or auth = "NAME" for OAuth 2'
            raise OptionError("user", "user and password go together, and password is missing", hint)
        if context.auth is not None and self.password is not None:
            raise OptionError("password", "password has no effect with auth", "leave one of them out")
        if context.auth is not None and self.user is None:
            raise OptionError("auth", "a login by auth needs the mailbox", 'write user = "NAME@example.org"')

    def _security(self, host: str, *, is_implicit: bool) -> Literal["tls", "starttls", "none"]:
        if is_implicit:
            if self.starttls is not None:
                raise OptionError(
                    "starttls",
                    "starttls has no effect, because this URL has TLS from the first byte",
                    "leave starttls out",
                )
            return "tls"
        if self.starttls is False and self.tls is not None:
            raise OptionError("tls", "tls has no effect with starttls = false", "leave one of them out")
        is_unencrypted = self.tls is None and _LOOPBACK.fullmatch(host) if self.starttls is None else not self.starttls
        return "none" if is_unencrypted else "starttls"


class Attachment(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A further file of a mail. Its content is a `file` beside the configuration, a `text`, or bytes in `base64`."""

    name: NameTemplate | None = None
    file: str | None = None
    text: Template | None = None
    base64: Template | None = None

    @property
    def default_name(self) -> str:
        return PurePath(self.file or "").name

    def check(self) -> None:
        """Raises OptionError unless the attachment has a name, and exactly one of `file`, `text` and `base64`."""
        hint = 'write { file = "logo.png" }, or { name = "a.xml", text = "{body.xml}" }'
        if [self.file, self.text, self.base64].count(None) != 2:
            raise OptionError("attachments", "each attachment needs one of file, text and base64", hint)
        if not (self.name or self.default_name):
            raise OptionError("attachments", "an attachment has no name", hint)


class SmtpTarget(ClientOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the target `smtp`.

    The body is the `attachment` of that name. Without `attachment`, `text` and `html` it is the text of the mail.
    `address_lists` allows a value of a message to be several addresses.
    """

    smtp: str
    from_: HeaderTemplate = field(name="from")
    to: HeaderTemplate
    subject: HeaderTemplate
    cc: HeaderTemplate | None = None
    bcc: HeaderTemplate | None = None
    reply_to: HeaderTemplate | None = None
    text: Template | None = None
    html: HtmlTemplate | None = None
    attachment: NameTemplate | None = None
    attachments: tuple[Attachment, ...] = ()
    headers: dict[str, HeaderTemplate] = {}
    address_lists: bool = False
    helo: str | None = None
    connect: Duration = Duration(10)
    max_body: Size = Size(27_000_000)

    def server(self) -> Server:
        return self.server_at("smtp", self.smtp)

    @property
    def uses_body(self) -> bool:
        return self.attachment is not None or (self.text is None and self.html is None)

    def address_templates(self) -> Mapping[str, str]:
        """The options that have addresses, by the names of their fields."""
        given = {"from_": self.from_, "to": self.to, "cc": self.cc, "bcc": self.bcc, "reply_to": self.reply_to}
        return {name: text for name, text in given.items() if text is not None}

    def check(self) -> None:
        """Raises OptionError for an invalid URL, address, header, `helo` or attachment."""
        if self.server().path:
            raise OptionError("smtp", "the URL has a path", 'write "smtp://HOST:PORT"')
        for name, text in self.address_templates().items():
            _check_addresses(name.rstrip("_"), text)
        for name in self.headers:
            if _OWN_HEADERS.fullmatch(name.lower()) or not re.fullmatch(r"[!-9;-~]{1,70}", name):
                raise OptionError("headers", f'"{name}" is not a header that a target may set')
        if self.helo is not None and not re.fullmatch(r"[!-~]+", self.helo):
            raise OptionError("helo", f'"{self.helo}" is not a host name')
        for attachment in self.attachments:
            attachment.check()

    def check_files(self, context: Context) -> None:
        """Raises OptionError if the options of the login do not fit together, or a file to attach cannot be read."""
        self.check_login(context)
        self.read_files(context)

    def read_files(self, context: Context) -> Mapping[str, bytes]:
        """The content of each `file` in `attachments`. Raises OptionError."""
        contents = {}
        for file in filter(None, (attachment.file for attachment in self.attachments)):
            try:
                path = context.resource(file)
                if path.stat().st_size > self.max_body:
                    raise OptionError("attachments", f'"{file}" has over {self.max_body} (option max_body)')
                contents[file] = path.read_bytes()
            except OSError as error:
                raise OptionError("attachments", f'"{file}" cannot be read: {error.strerror}', code="E121") from error
        return contents

    def warnings(self) -> Iterator[OptionError]:
        """Warns (W591) of each `cid:` in the HTML that names no attachment.

        Names with `{CEL}` are known only at the delivery, and are not checked.
        """
        names = [self.attachment or "", *(item.name or item.default_name for item in self.attachments)]
        if "{" in "".join(names):
            return
        for name in shown_names(self.html or ""):
            if name not in names and "{" not in name:
                hint = f'write attachments = [{{ file = "{name}" }}]'
                text = f'the HTML shows "cid:{name}", and no attachment has that name'
                yield OptionError("html", text, hint, code="W591")


class MailContent(Struct, frozen=True):
    """Selects the content of messages: each attachment whose name fits one of the `patterns`, the text, or the whole
    mail."""

    take: Literal["attachments", "text", "mail"]
    patterns: tuple[str, ...]
    unpack: bool | Unpack = False

    def fits(self, name: str) -> bool:
        return any(fnmatchcase(name.lower(), pattern.lower()) for pattern in self.patterns)

    def takes(self, name: str) -> bool:
        """Whether an attachment is read: its name fits `match`, or it is an archive whose files may fit."""
        return self.fits(name) or is_unpacked(name, self.unpack)

    @property
    def needs_whole_name(self) -> bool:
        """Whether the letters outside ASCII, or their number, can decide whether a name fits `match`."""
        return any(not pattern.isascii() or "?" in pattern or "[!" in pattern for pattern in self.patterns)

    @property
    def mismatch(self) -> str:
        """The reason that is given for an attachment whose name does not fit the option `match`."""
        return f"it does not fit {' or '.join(self.patterns)} (option match)"

    @staticmethod
    def of(options: SmtpSource | ImapSource) -> MailContent:
        """Builds the selection from the options `take`, `match` and `unpack`. Raises OptionError if they do not fit
        together.
        """
        patterns = (options.match,) if isinstance(options.match, str) else options.match
        if not patterns or not all(patterns):
            raise OptionError("match", "no name would fit this match", 'write for example "*.csv"')
        if options.take != "attachments" and patterns != ("*",):
            raise OptionError("match", f'match has no effect with take = "{options.take}"', "leave it out")
        if options.take != "attachments" and options.unpack is not False:
            raise OptionError("unpack", f'unpack has no effect with take = "{options.take}"', "leave it out")
        check_unpack(options.unpack)
        return MailContent(options.take, patterns, options.unpack)


class SmtpSource(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the source `smtp`.

    `smtp` is the address to listen at. With `tls` a sender must use STARTTLS, unless the address begins with
    `smtps://` or `require_tls` is false. `recipients` are patterns; empty means all.
    """

    smtp: str
    take: Literal["attachments", "text", "mail"] = "attachments"
    match: str | tuple[str, ...] = "*"
    unpack: bool | Unpack = False
    recipients: tuple[str, ...] = ()
    allow: tuple[str, ...] = ()
    tls: Tls | None = None
    require_tls: bool = True
    user: str | None = None
    password: Secret | None = None
    max_body: Size = MAX_MAIL_BYTES
    max_connections: int = 20
    idle_timeout: Duration = Duration(300)

    @property
    def has_implicit_tls(self) -> bool:
        return self.smtp.startswith("smtps://")

    def port(self) -> PortOptions:
        address = re.sub(r"^smtps?://", "", self.smtp).rstrip("/")
        return PortOptions(address=address, tls=self.tls, allow=self.allow, max_connections=self.max_connections)

    def check(self) -> None:
        """Raises OptionError for an invalid address, selection of content, login, TLS setting or recipient pattern."""
        port = self.port()
        if port.listener is not None:
            raise OptionError("smtp", "mail cannot be received at a [listener]", 'write "HOST:PORT"')
        host, _ = split_address(port.address, "smtp")
        port.check()
        MailContent.of(self)
        _check_login(self.user, self.password)
        is_local = _LOOPBACK.fullmatch(host)
        if self.tls is None and (self.has_implicit_tls or (self.user is not None and not is_local)):
            reason = "smtps:// needs tls" if self.has_implicit_tls else "a login over the network needs tls"
            raise OptionError("smtp", reason, 'write tls = { cert = "cert.pem", key = "key.pem" }')
        for pattern in self.recipients:
            if "@" not in pattern:
                raise OptionError("recipients", f'"{pattern}" is not an address', 'write for example "*@example.org"')


class ImapSource(ClientOptions, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the source `imap`.

    The path of `imap` is the folder. `after` decides about a mail when its messages are stored: it is moved to the
    folder `done`, gets the `flag`, or is deleted. A mail that gives no message is moved to the folder `bad`.
    """

    imap: str
    user: str
    take: Literal["attachments", "text", "mail"] = "attachments"
    match: str | tuple[str, ...] = "*"
    unpack: bool | Unpack = False
    search: str = ""
    after: Literal["move", "mark", "delete"] = "move"
    done: str = "esb-done"
    flag: str = "esb-done"
    bad: str = "esb-bad"
    max_body: Size = MAX_MAIL_BYTES
    answer_timeout: Duration = Duration(60)

    def server(self) -> Server:
        return self.server_at("imap", self.imap)

    @property
    def folder(self) -> str:
        return self.server().path or "INBOX"

    def exclusive_names(self) -> list[str]:
        """The folder and search, which only one source may use: two would take each other's mails."""
        search = re.sub(r"[*?]", "_", self.search)
        return [f"the mails of {self.user} in {self.server()}/{self.folder} {search}".strip()]

    def check(self) -> None:
        """Raises OptionError for an invalid URL, folder, flag, search or selection of content, or an option without
        effect.
        """
        MailContent.of(self)
        folders = {"imap": self.folder, "done": self.done, "bad": self.bad}
        for option in ("done", "bad"):
            if not folders[option] or [name.lower() for name in folders.values()].count(folders[option].lower()) > 1:
                raise OptionError(option, f"{option} needs a folder of its own")
        if not re.fullmatch(r"(?i)\\(seen|flagged|answered)|[\w$.-]+", self.flag, re.ASCII):
            raise OptionError("flag", f'"{self.flag}" is not a flag', "write a word, or '\\Seen'")
        if not re.fullmatch(r"[ -~]*", self.search):
            raise OptionError(
                "search", "a search must be one line of ASCII", "write for example 'FROM \"@example.org\"'"
            )
        for option, value, after in (("done", self.done, "move"), ("flag", self.flag, "mark")):
            if value != "esb-done" and self.after != after:
                raise OptionError(
                    option, f'{option} has no effect with after = "{self.after}"', f'write after = "{after}"'
                )


def refuse_auth(context: Context) -> None:
    """Raises OptionError for `auth = "NAME"`, which would have no effect."""
    if context.auth is not None:
        raise OptionError(
            "auth", "senders of mail cannot log in by auth", 'write user = "NAME" and password = "secret:NAME"'
        )


def _check_login(user: str | None, password: Secret | None) -> None:
    if (user is None) != (password is None):
        raise OptionError(
            "user" if password is None else "password", "user and password go together", "write both, or neither"
        )


def _check_addresses(option: str, template: str) -> None:
    count = count_entries(template)
    if (option in ("from", "to") and not count) or (option == "from" and count > 1):
        raise OptionError(option, f"{option} has {count} addresses", "write a name with a comma in double quotes")
    if "{" not in template:
        try:
            parse_addresses(template, count)
        except ValueError as error:
            raise OptionError(option, str(error), 'write for example "Sales <sales@example.org>"') from error
