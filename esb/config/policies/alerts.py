"""`[alert.NAME]` and `[notify.NAME]` as typed values: the watched conditions and the notified channels."""

from collections.abc import Iterable, Mapping
from email.utils import getaddresses
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, field

from esb.config.policies.opening_hours import HolidayOptions, OpeningHours
from esb.plugin.option_types import Duration, DurationOrOff, Percent, Secret, Size

Count = Annotated[int, Meta(ge=1)]
ChannelKind = Literal["webhook", "slack", "pagerduty", "smtp"]

PAGERDUTY_URL: Final = "https://events.pagerduty.com/v2/enqueue"
CHANNEL_KINDS: Final[tuple[ChannelKind, ...]] = ("webhook", "slack", "pagerduty", "smtp")
CONDITIONS: Final = (
    "down",
    "errors",
    "age",
    "held",
    "dead",
    "parked",
    "quarantined",
    "silent",
    "lag",
    "volume",
    "certificate",
    "disk",
    "disk_free",
    "refused_logins",
    "review",
    "drafts",
    "problems",
)
"""The keys of an alert that name a condition."""


class Escalation(Struct, frozen=True, forbid_unknown_fields=True):
    """More channels for a condition that lasts."""

    after: Duration
    notify: tuple[str, ...]


class AlertSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One `[alert.NAME]`. Without `routes` and `targets` it watches all of them."""

    notify: tuple[str, ...] = ()
    routes: tuple[str, ...] = ()
    targets: tuple[str, ...] = ()
    down: bool = False
    errors: Percent | None = None
    over: Duration = Duration(600)
    age: Duration | None = None
    held: Count | None = None
    dead: Count | None = None
    parked: Count | None = None
    quarantined: Count | None = None
    silent: Duration | None = None
    lag: Count | None = None
    volume: Percent | None = None
    minimum: Count = 10
    window: str | None = None
    except_: str | HolidayOptions | None = field(name="except", default=None)
    certificate: Duration | None = None
    disk: Duration | None = None
    disk_free: Size | None = None
    refused_logins: Count | None = None
    review: bool = False
    drafts: bool = False
    problems: bool = False
    every: Duration = Duration(15)
    for_: DurationOrOff = field(name="for", default=DurationOrOff(60))
    resolve_after: DurationOrOff = DurationOrOff(60)
    repeat: DurationOrOff = DurationOrOff(86400)
    escalate: Escalation | None = None

    @property
    def channels(self) -> tuple[str, ...]:
        """Every channel that it may notify."""
        return (*self.notify, *(() if self.escalate is None else self.escalate.notify))

    def covers_route(self, name: str) -> bool:
        """Whether the route is watched."""
        return name in self.routes or not (self.routes or self.targets)


class Alert(Struct, frozen=True):
    """A named alert with its settings, and the hours that its `window` and `except` give."""

    name: str
    spec: AlertSpec
    hours: OpeningHours | None = None


class Channel(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One `[notify.NAME]`. It has exactly one of `CHANNEL_KINDS`."""

    webhook: str | None = None
    slack: Secret | None = None
    pagerduty: Secret | None = None
    smtp: str | None = None
    owners: tuple[str, ...] = ()
    reasons: bool = False
    url: str | None = None
    headers: Mapping[str, Secret] = {}
    proxy: str | None = None
    from_: str | None = field(name="from", default=None)
    to: tuple[str, ...] = ()
    user: str | None = None
    password: Secret | None = None
    starttls: bool | None = None
    tls: Literal[False] | None = None
    ca: str | None = None
    timeout: Duration = Duration(10)

    @property
    def kinds(self) -> list[ChannelKind]:
        """The kinds that are set; one in a valid configuration."""
        return [kind for kind in CHANNEL_KINDS if getattr(self, kind) is not None]


def mail_addresses(texts: Iterable[str]) -> list[str]:
    """The mail addresses in texts such as "Sales <sales@example.org>, ann@example.org", each once."""
    found = (address for text in texts for _, address in getaddresses([text]))
    return list(dict.fromkeys(item for item in found if _is_address(item)))


def _is_address(text: str) -> bool:
    local, _, domain = text.rpartition("@")
    return bool(local and domain) and text.isascii() and text.isprintable() and " " not in text
