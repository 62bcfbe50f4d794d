"""The options of the source and the target, and their checks."""

import re
from typing import Final, Literal

from esb_plugins.adapters.start_time import read_start_time
from msgspec import Struct

from esb import (
    Context,
    Duration,
    NumberTemplate,
    OptionError,
    Remote,
    Secret,
    Template,
    Tls,
    split_address,
)

NEEDS: Final = {"confluent_kafka": "kafka"}
PASSWORD_MECHANISMS: Final = ("SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN")
TOPIC_RULE: Final = 'a topic has 1 to 249 letters, digits, ".", "_" and "-"'
_TOPIC: Final = re.compile(r"(?!\.\.?$)[A-Za-z0-9._-]{1,249}")


class KafkaOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options for the connection to a Kafka cluster.

    `brokers` are addresses with commas between them. With `auth` the mechanism is OAUTHBEARER.
    """

    brokers: str
    tls: Tls | bool = False
    user: str | None = None
    password: Secret | None = None
    mechanism: str | None = None
    extensions: dict[str, str] = {}

    def calls(self, context: Context) -> list[Remote]:
        """Returns the brokers. SCRAM, the default for a password, only proves that it knows the password."""
        is_proved = self.password is not None and (self.mechanism or "").upper() != "PLAIN"
        servers = [split_address(address) for address in self.brokers.split(",")]
        return [Remote(*server, bool(self.tls), login="proof" if is_proved else "secrets") for server in servers]


class KafkaSource(KafkaOptions, frozen=True, kw_only=True):
    """The options of the source `kafka`."""

    topic: str
    group: str
    start: str = "earliest"
    session_timeout: Duration = Duration(10)

    @property
    def is_pattern(self) -> bool:
        return "*" in self.topic

    @property
    def begin(self) -> Literal["earliest", "latest"] | float:
        """The start of a group without offsets; a time is given as seconds since the epoch. Raises ValueError."""
        if self.start in ("earliest", "latest", "new"):
            return "earliest" if self.start == "earliest" else "latest"
        return read_start_time(self.start).timestamp()


class KafkaTarget(KafkaOptions, frozen=True, kw_only=True):
    """The options of the target `kafka`."""

    topic: Template
    key: Template | None = None
    partition: NumberTemplate | None = None
    headers: dict[str, Template] = {}
    pass_headers: list[str] = []
    tombstone: Template | None = None
    compression: Literal["none", "gzip", "snappy", "lz4", "zstd"] = "none"
    cloudevents: Literal["binary"] | None = None


def is_topic(name: str) -> bool:
    return _TOPIC.fullmatch(name) is not None


def check_source(options: KafkaSource) -> None:
    """Raises OptionError for invalid options, without connecting."""
    _check_connection(options)
    if not (options.is_pattern and is_topic(options.topic.replace("*", "x"))):
        _check_topic(options.topic)
    if not options.group:
        raise OptionError("group", "group is empty", 'write for example group = "esb"')
    if not 1 <= options.session_timeout <= 300:
        raise OptionError("session_timeout", f"session_timeout is {options.session_timeout}", 'write "1s" to "5m"')
    try:
        options.begin  # noqa: B018  # it raises
    except ValueError as error:
        hint = 'write "earliest", "latest", or a time such as "2025-06-15T08:00:00Z"'
        raise OptionError("start", f'"{options.start}" is not a valid start', hint, code="E601") from error


def check_target(options: KafkaTarget) -> None:
    """Raises OptionError for invalid options, without connecting."""
    _check_connection(options)
    if "{" not in options.topic:
        _check_topic(options.topic)
    if options.partition is not None and options.partition.startswith("-"):
        raise OptionError("partition", f"partition is {options.partition}", "partitions count from 0")
    if options.tombstone is not None and "{" not in options.tombstone and options.tombstone not in ("true", "false"):
        hint = 'write "true", "false", or a condition in braces such as "{body.deleted}"'
        raise OptionError("tombstone", f'"{options.tombstone}" is no condition', hint)


def _check_topic(name: str) -> None:
    if not is_topic(name):
        raise OptionError("topic", f'"{name}" is not the name of a topic', TOPIC_RULE)


def _check_connection(options: KafkaOptions) -> None:
    for address in options.brokers.split(","):
        if not all(split_address(address, "brokers", example="kafka.example.org:9092")):
            raise OptionError("brokers", f'"{address}" lacks its host or port', 'write "HOST:9092"')
    if isinstance(options.tls, Tls):
        options.tls.check(listens=False)
        if options.tls.server_name is not None:
            message = "server_name cannot be used: each broker is checked by the name that it announces"
            raise OptionError("tls", message, "leave it out")
    _check_login(options)
    _check_extensions(options)


def _check_extensions(options: KafkaOptions) -> None:
    """Raises OptionError for SASL `extensions` beside a user name, and for those that RFC 7628, 3.1 does not allow."""
    if options.extensions and options.user is not None:
        raise OptionError("extensions", "only a login with a token has extensions", 'write auth = "NAME"')
    for name, value in options.extensions.items():
        if name == "auth" or not (name.isascii() and name.isalpha() and value.isascii() and value.isprintable()):
            hint = 'a name has only ASCII letters and is not "auth", and a value is printable ASCII'
            raise OptionError("extensions", f'"{name}" cannot be sent as an extension', hint)


def _check_login(options: KafkaOptions) -> None:
    mechanism = (options.mechanism or "").upper()
    if mechanism in ("GSSAPI", "KERBEROS"):
        message = "Kerberos cannot be used: the package confluent-kafka is built without it"
        hint = "ask for a port with SCRAM, OAUTHBEARER or client certificates"
        raise OptionError("mechanism", message, hint, code="E910")
    if mechanism not in ("", "OAUTHBEARER", *PASSWORD_MECHANISMS):
        hint = f"write {', '.join(PASSWORD_MECHANISMS)} or OAUTHBEARER"
        raise OptionError("mechanism", f'"{options.mechanism}" is no known mechanism', hint)
    if (options.user is None) != (options.password is None):
        option = "password" if options.user is None else "user"
        raise OptionError(option, "user and password belong together", "give both")
    if mechanism and (options.user is None) != (mechanism == "OAUTHBEARER"):
        needs = "user and password" if options.user is None else 'auth = "NAME" in place of user and password'
        raise OptionError("mechanism", f"{mechanism} needs {needs}", "")
