"""The settings of the whole bus: `[bus]` and the listeners."""

import re
from typing import Literal

from msgspec import Struct, field

from esb.config.file_paths import DEFAULT_DATA
from esb.plugin.option_types import Duration, Percent, Size, Template


class TlsOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The certificate of a listener. `cert` and `key` are PEM files; `client_ca` makes client certificates
    mandatory."""

    cert: str
    key: str
    client_ca: str | None = None


class Listener(Struct, frozen=True, forbid_unknown_fields=True):
    """An address that HTTP sources share. `[bus] http` is the one named "default". With `openapi` it describes its
    routes at `/openapi.json`; a caller sees only the routes that it may send to."""

    bind: str
    tls: TlsOptions | None = None
    shared: bool = False
    max_body: Size = Size(10_000_000)
    max_header: Size = Size(16_384)
    max_connections: int = 1000
    header_timeout: Duration = Duration(10)
    body_timeout: Duration = Duration(30)
    idle_timeout: Duration = Duration(75)
    openapi: bool = True


class OutboxLimits(Struct, frozen=True, forbid_unknown_fields=True):
    """The size of the outbox at which sources are refused. The backlog limit of a target defaults to a quarter of
    it."""

    rows: int = 10_000_000
    size: Size = Size(10_000_000_000)


class Canary(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A configuration that is tried beside the running one. It plans a `share` of the messages; messages with the
    same `sticky_by` are planned by the same one. For all other messages its result is only compared."""

    config: str = ""
    """The file name or the hash of the configuration to try."""
    share: Percent = Percent(0.05)
    sticky_by: Template | None = None
    undo_if: tuple[str, ...] = ("errors > 1%",)
    duration: Duration = field(name="for", default=Duration(3600))
    promote: Literal["manual", "auto"] = "manual"

    @property
    def is_config_hash(self) -> bool:
        """Whether `config` is the beginning of a former configuration's hash, not a file name."""
        return re.fullmatch(r"[0-9a-f]{8,64}", self.config) is not None


class Tracing(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`[bus.tracing]`: where spans go. A value in `headers` may be `secret:NAME`."""

    otlp: str
    sample: Percent = Percent(1.0)
    headers: dict[str, str] = {}
    ca: str | None = None
    tls: Literal[False] | None = None


class BusSettings(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`[bus]`. `data` is relative to the folder of the main file. `admin` defaults to `unix:DATA/admin.sock`."""

    name: str = "esb"
    data: str = DEFAULT_DATA
    encrypt: str | None = None
    broker: str = "embedded"
    broker_user: str = ""
    broker_password: str | None = None
    broker_ca: str | None = None
    broker_cert: str | None = None
    broker_key: str | None = None
    broker_tls: Literal[False] | None = None
    homes: bool | None = None
    http: str = "127.0.0.1:8080"
    admin: str = ""
    admin_key: str | None = None
    admin_tls: TlsOptions | None = None
    admin_hosts: tuple[str, ...] = ()
    page_url: str = ""
    plugins: str | None = None
    library: tuple[str, ...] = ()
    time_zone: str | None = None
    typed_times: Literal["utc", "local"] = "local"
    drain: Duration = Duration(30)
    start: Literal["strict", "last-good"] = "strict"
    reload: Literal["plan", "watch"] = "plan"
    canary: Canary | None = None
    audit_key: str | None = None
    approve: int = 0
    approvers: str = ""
    drafts_allow: tuple[str, ...] = ()
    egress: tuple[str, ...] | None = None
    step_timeout: Duration = Duration(2)
    planners: int | None = None
    budget: int = 1_000_000
    clock_jump: Literal["hold", "accept"] = "hold"
    hide: tuple[str, ...] = ()
    unmask: str = ""
    outbox: OutboxLimits = OutboxLimits()
    log: Literal["text", "json"] = "text"
    tracing: Tracing | None = None

    @property
    def has_homes(self) -> bool:
        """Whether each route that keeps order or state is assigned to one node of the cluster, its home. That needs
        `homes` and a broker.
        """
        return bool(self.homes) and self.broker != "embedded"

    @property
    def spreads_routes(self) -> bool:
        """Whether the messages of a route that keeps order or state can be in the stores of several nodes: the bus has
        a broker, and no `homes`.
        """
        return not self.homes and self.broker != "embedded"
