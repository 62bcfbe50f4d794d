"""What each shipped source and target promises, and the table of docs/reference/adapters/README.md that shows it."""

import re
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from support.plugin_context import FakeServices, make_context
from support.small_configs import find_problems, registry

from esb.config.lint.remotes import remotes_of
from esb.config.specs.components import ComponentSpec
from esb.config.specs.targets import TargetSpec
from esb.testing.plugin_checks.examples import Example

CODES = ("W302", "W850", "W855", "W954")
TABLE = re.compile(r"(?<=<!-- promises -->\n\n).*?(?=\n<!-- end -->)", re.DOTALL)
TLS_SCHEME = re.compile(r"\b(http|amqp|mqtt|stomp|ftp|ldap|imap|smtp)s://")


class Row(NamedTuple):
    """A component with `changes` to its example, which `when` names for the reader, and the codes of its findings."""

    kind: str
    name: str
    codes: str = ""
    when: str = ""
    changes: dict[str, Any] | None = None


def target(name: str, codes: str = "", when: str = "", /, **changes: Any) -> Row:
    return Row("target", name, codes, when, changes)


def source(name: str, codes: str = "", when: str = "", /, **changes: Any) -> Row:
    return Row("source", name, codes, when, changes)


NO_ACK = {"ack": None, "nak": None}
DATABASE = "postgresql://esb@db.example.org/shop"
PLAIN_SOURCES = (
    "amqp", "as2", "eventbridge", "file", "ftp", "http", "imap", "kafka", "memory", "mllp", "mqtt", "s3", "sftp",
    "smb", "smtp", "soap", "sqs", "stomp", "timer", "topic",
)  # fmt: skip
ROWS = [
    target("amqp", "W302"),
    target("any_of"),  # its members are asked
    target("as2", "W302"),
    target("counter"),
    target("eventbridge", "W302"),
    target("file"),
    target("file", "", "with `append`", append=True, name="all.csv"),
    target("ftp", "W850", receipts=None),
    target("ftp", "", "with `receipts`"),
    target("http", "W302", id_header=None),
    target("http", "", "with `id_header`"),
    target("http", "", "with PUT", id_header=None, http="PUT https://erp.example.org/orders/{body.id}"),
    target("kafka", "W302"),
    target("ldap"),
    target("memory"),
    target("mllp", "W302"),
    target("mqtt", "W302"),
    target("read_file"),
    target("reconcile"),
    target("run", "W302"),
    target("s3", "W302"),
    target("serial", "W302 W855", **NO_ACK),
    target("serial", "W302", "with `ack`"),
    target("sftp", "W850", receipts=None),
    target("sftp", "", "with `receipts`"),
    target("smb", "W850", receipts=None),
    target("smb", "", "with `receipts`"),
    target("smtp", "W302"),
    target("soap", "W302", id_header=None),
    target("soap", "", "with `id_header`"),
    target("sql", "W302", sql=DATABASE, id_column=None),
    target("sql", "", "with `id_column`", sql=DATABASE),
    target("sql", "", "with `upsert`", sql=DATABASE, id_column=None, upsert="id"),
    target("sqs", "W302", id_header=None),
    target("sqs", "", "with `id_header`"),
    target("stomp", "W302"),
    target("tcp", "W302 W855", **NO_ACK),
    target("tcp", "W302", "with `ack`"),
    target("tcp", "W302", "with `answer`", **NO_ACK, answer=True),
    target("tcp", "W302", "for ASTM", **NO_ACK, frame="astm"),
    *map(source, PLAIN_SOURCES),
    source("poll", "W954", poll="GET https://api.example.org/orders", state=None, start=None),
    source("poll", "", "with `state`"),
    source("serial", "W855"),
    source("serial", "", "for ASTM", frame="astm"),
    source("sql", "", sql=DATABASE),
    source("sql", "W855", "with only `listen`", sql=DATABASE, table=None, delete=None, every=None, listen="orders"),
    source("tcp", "W855", **NO_ACK),
    source("tcp", "", "with `ack`"),
    source("tcp", "", "with a `reply`", **NO_ACK, reply="from:sink"),
]
WITHOUT_PEER = {"any_of", "counter", "memory", "reconcile", "timer", "topic"}


def build_example(row: Row) -> Example:
    example = Example(registry().components[row.kind, row.name]).change(row.changes or {})
    if row.name == "any_of":
        example.change({}, {"target": {member: {"memory": member} for member in example.options["any_of"]}})
    return example


def find_place(example: Example) -> str:
    """The beginning of the place of the example's component."""
    targets = example.document["target"]
    return next((f"target.{name}" for name, options in targets.items() if options is example.options), "route.")


def list_codes(example: Example, folder: Path) -> str:
    example.load(folder, registry())
    problems = find_problems(folder / "routes.toml", registry())
    place = find_place(example)
    return " ".join(sorted(item.code for item in problems if item.code in CODES and item.place.startswith(place)))


def load_without_tls(row: Row, folder: Path) -> ComponentSpec:
    """The row's component, as a user writes it who does not think of TLS."""
    example = build_example(row)
    example.options.pop("tls", None)
    for key, value in example.options.items():
        if isinstance(value, str):
            example.options[key] = TLS_SCHEME.sub(r"\1://", value)
    config = example.load(folder, registry())
    sources = [spec for route in config.routes.values() for spec in route.sources]
    specs = config.targets.values() if row.kind == "target" else sources
    return next(spec for spec in specs if spec.component.name == row.name)


def describe_repeats(row: Row) -> str:
    if "W954" in row.codes:
        return "asks for `once`"
    if "W302" in row.codes or "W850" in row.codes:
        return "asks for `safe_to_repeat`"
    return "harmless" if row.kind == "target" else "only after a fault"


def describe_tls(spec: ComponentSpec, folder: Path) -> str:
    keys = set(spec.options.__struct_fields__)
    remotes = remotes_of(spec, lambda *_: make_context(FakeServices(folder=folder)))
    if not remotes:
        return "optional" if keys & {"tls", "listener"} else "no network"
    if all(remote.is_encrypted for remote in remotes):
        return "by default"
    if any(remote.login == "always" for remote in remotes):
        return "asked for"
    return "asked for with a login" if keys & {"password", "proxy"} else "optional"


def describe_order(spec: TargetSpec) -> str:
    if spec.orders_rows:
        return "the rows of a split"
    if spec.overwrites is not None:
        return "what it overwrites"
    if spec.has_default_order or spec.component.key_option is not None:
        return "the key of the message"
    return "asks for `order_by`" if "ordered" in spec.traits else "with `order_by`"


def format_row(row: Row) -> str:
    with TemporaryDirectory() as name:
        spec = load_without_tls(row, Path(name))
        tls = describe_tls(spec, Path(name))
    confirmation = "none: asks for `may_lose`" if "W855" in row.codes else "yes"
    cells = [f"`{row.name}` {row.when}".strip(), describe_repeats(row), confirmation, tls]
    if isinstance(spec, TargetSpec):
        cells.append(describe_order(spec))
    return f"| {' | '.join(cells)} |\n"


def format_tables() -> str:
    heads = {
        "target": "| target | a repeat | confirmation | TLS | order |\n| --- | --- | --- | --- | --- |\n",
        "source": "| source | repeats | confirmation | TLS |\n| --- | --- | --- | --- |\n",
    }
    rows = sorted((row for row in ROWS if row.name not in WITHOUT_PEER), key=lambda row: row.name)
    tables = [head + "".join(format_row(row) for row in rows if row.kind == kind) for kind, head in heads.items()]
    return "\n".join(tables)
