"""Sets up logging: one line for each record, as text or as JSON with ECS names. Control characters are escaped, so that
the data of a sender cannot break a line.

Code names the subject of a JSON log line with `extra=`, by the keys of `FIELDS`; `component` is a name such as
`target.erp`. A format with `route %s`, `target %s` or `message %s` needs no `extra`. Only the format is searched, never
the text of a sender.
"""

import json
import logging
import os
import re
import sys
import time
import traceback
import zlib
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Final

import msgspec

from esb.cli.log_priority import with_priority, writes_to_systemd
from esb.cli.terminal import escape_document, print_fault
from esb.engine.routing.purpose import is_live_record
from esb.errors import EsbError
from esb.message.part_names import Names, PartKind
from esb.redaction import printable

FIELDS: Final = {
    "route": "esb.route",
    "target": "esb.target",
    "message_id": "esb.message_id",
    "delivery_id": "esb.delivery_id",
    "event": "event.code",
    "code": "error.code",
}
_SUBJECTS: Final = frozendict({"route": "esb.route", "target": "esb.target", "message": "esb.message_id"})
_KINDS: Final[Mapping[str, PartKind]] = frozendict({"esb.route": "route", "esb.target": "target"})
_PLACEHOLDER: Final = re.compile(r"%%|(?:\b(route|target|message) )?%")
_COMPONENT: Final = re.compile(r"(route|target)[. ]([^. ]+)")
_TRACEPARENT: Final = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-([0-9a-f]{16})-")

ECS_VERSION = "8.11.0"


def subject_fields(record: logging.LogRecord) -> dict[str, str]:
    """The event code of a record, and its route, target, message, error code and trace as far as it has them."""
    event, subjects = _read_format(record.name, record.msg if isinstance(record.msg, str) else "")
    arguments = record.args if isinstance(record.args, tuple) else ()
    extra = record.__dict__
    fields = {"event.code": event} | {name: str(arguments[at]) for at, name in subjects if at < len(arguments)}
    error = record.exc_info[1] if record.exc_info else None
    if error is not None:
        fields["error.type"] = type(error).__name__
    if code := next((item.code for item in (*arguments, error) if isinstance(item, EsbError)), ""):
        fields["error.code"] = code
    if component := _COMPONENT.match(str(extra.get("component", ""))):
        fields[_SUBJECTS[component[1]]] = component[2]
    if context := _TRACEPARENT.match(str(extra.get("traceparent", ""))):
        fields["trace.id"], fields["span.id"] = context.groups()
    return fields | {name: str(extra[key]) for key, name in FIELDS.items() if extra.get(key)}


@lru_cache(maxsize=1024)
def _read_format(logger: str, text: str) -> tuple[str, tuple[tuple[int, str], ...]]:
    """The event code of all lines with this format, and the positions of the arguments that are fields."""
    words = [found[1] for found in _PLACEHOLDER.finditer(text) if found[0] != "%%"]
    subjects = tuple((at, _SUBJECTS[word]) for at, word in enumerate(words) if word)
    return f"{logger}.{zlib.crc32(text.encode('utf-8', 'replace')):08x}", subjects


@lru_cache(maxsize=4)
def _format_second(since_epoch: int) -> str:
    """Formats a second as a time in UTC. It is cached, because many lines have the same second."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(since_epoch))


def _format_time(record: logging.LogRecord) -> str:
    return f"{_format_second(int(record.created))}.{int(record.msecs):03}+00:00"


class SlimRecord(logging.LogRecord):
    """A log record without the thread and the source line, which our lines do not show. Finding them takes the standard
    record longer than everything else in a line."""

    pathname = filename = module = funcName = ""  # the log filters of libraries read them
    lineno = 0

    def __init__(
        self, name: str, level: int, file: str, number: int, msg: object, args: Any, exc_info: Any, *rest: object
    ) -> None:
        self.name = name
        self.levelno = level
        self.levelname = logging.getLevelName(level)
        self.msg = msg
        self.exc_info = exc_info
        self.exc_text = None
        self.stack_info = None
        self.args = args[0] if args and len(args) == 1 and args[0] and isinstance(args[0], Mapping) else args
        self.created = time.time()
        self.msecs = self.created % 1 * 1000


class TextFormatter(logging.Formatter):
    """Formats a log record as one line of text, with its traceback indented below.

    `2026-03-01T02:10:00.123+00:00 WARNING esb.delivery target erp: ...`
    """

    def format(self, record: logging.LogRecord) -> str:
        line = f"{_format_time(record)} {record.levelname} {record.name} {printable(record.getMessage())}"
        if not record.exc_info:
            return line
        # Only real newlines may break the line: the text of an error can contain other control characters.
        trace = self.formatException(record.exc_info).split("\n")
        return "\n  ".join([line, *(printable(item) for item in trace)])


class JsonFormatter(logging.Formatter):
    """Formats a log record as JSON by the Elastic Common Schema. `service` is the name of the bus."""

    def __init__(self, service: str = "esb") -> None:
        super().__init__()
        self._service = service

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "@timestamp": _format_time(record),
            "log.level": record.levelname.lower(),
            "log.logger": record.name,
            "message": record.getMessage(),
            "process.pid": os.getpid(),
            "ecs.version": ECS_VERSION,
            "service.name": self._service,
            "event.dataset": "esb.log",
            **subject_fields(record),
        }
        if record.exc_info:
            fields["error.stack_trace"] = self.formatException(record.exc_info)
        return escape_document(_encode(fields))


def _encode(fields: Mapping[str, Any]) -> str:
    try:
        return msgspec.json.encode(fields).decode()
    except UnicodeEncodeError:  # a file name that is not UTF-8
        return json.dumps(fields)


class WrittenNames(logging.Filter):
    """A log filter that replaces the stored name of a renamed route or target with its name in the configuration.

    It changes the fields of a record, and the arguments that name a route or target. No text is searched, because users
    and partners word many of them.
    """

    def __init__(self, read_names: Callable[[], Names]) -> None:
        super().__init__()
        self._read_names = read_names

    def filter(self, record: logging.LogRecord) -> bool:
        names = self._read_names()
        if names and record.name.partition(".")[0] == "esb":  # elsewhere, a route may be that of a lorry
            _show_arguments(record, names)
            _show_fields(record.__dict__, names)
        return True


def _show_arguments(record: logging.LogRecord, names: Names) -> None:
    """Replaces stored names with configured names in a record's arguments: those of `route %s` and `target %s`, and the
    component with which a line begins.
    """
    if not (isinstance(record.msg, str) and isinstance(record.args, tuple) and record.args):
        return
    arguments = list(record.args)
    subjects = dict(_read_format(record.name, record.msg)[1])
    for at, value in enumerate(arguments):
        kind = _KINDS.get(subjects.get(at, ""))
        if kind and isinstance(value, str):
            arguments[at] = names.shown(kind, value)
    first = arguments[0]
    if record.msg.startswith("%s") and isinstance(first, str) and first == record.__dict__.get("component"):
        arguments[0] = names.in_text(first)
    record.args = tuple(arguments)


def _show_fields(extra: dict[str, Any], names: Names) -> None:
    for kind in _KINDS.values():
        if extra.get(kind):
            extra[kind] = names.shown(kind, str(extra[kind]))
    if extra.get("component"):
        extra["component"] = names.in_text(str(extra["component"]))


def log_written_names(read_names: Callable[[], Names]) -> None:
    """From now on, the log shows the names of the running configuration."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LossyHandler):
            handler.addFilter(WrittenNames(read_names))


class LossyHandler(logging.StreamHandler):  # type: ignore[type-arg]
    """A handler that counts lines it cannot write. When the reader is gone (EPIPE) the log stops, and the bus goes
    on."""

    lost_lines = 0
    """Lines that could not be written. `esb status` and the metrics show the number."""

    def handleError(self, record: logging.LogRecord) -> None:
        self.lost_lines += 1


class SystemdHandler(LossyHandler):
    """A handler for the systemd journal, which takes the priority from the beginning of each line."""

    def format(self, record: logging.LogRecord) -> str:
        return with_priority(super().format(record), record.levelno)


def prioritise_plain_output() -> None:
    """Sets the priority in the systemd journal for output that bypasses the log's handler.

    That output is the traceback of an error that ends the process, and warnings that are logged before the
    configuration is read.
    """
    if writes_to_systemd():
        logging.lastResort = SystemdHandler(sys.stderr)
        logging.lastResort.setLevel(logging.WARNING)
        sys.excepthook = lambda kind, error, trace: print_fault("".join(traceback.format_exception(error)).rstrip())


def configure_logging(form: str, service: str = "esb") -> None:
    """Logs to standard error: esb and its plugins from INFO, other libraries from WARNING. A level that a plugin has
    set stays."""
    # Our lines show neither thread nor source line, so that logging need not find them (see its optimization guide).
    logging.logThreads = logging.logProcesses = logging.logMultiprocessing = False
    logging._srcfile = None
    logging.setLogRecordFactory(SlimRecord)
    handler = SystemdHandler(sys.stderr) if writes_to_systemd() else LossyHandler(sys.stderr)
    handler.setFormatter(JsonFormatter(service) if form == "json" else TextFormatter())
    handler.addFilter(is_live_record)
    logging.basicConfig(level=logging.WARNING, handlers=[handler], force=True)
    for name in ("esb", "esb_local"):
        logger = logging.getLogger(name)
        logger.setLevel(logger.level or logging.INFO)
    logging.getLogger("esb.delivery.attempts").setLevel(logging.WARNING)
