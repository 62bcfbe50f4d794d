"""Reads the newest traffic of a route or target from the stores of a bus, and replaces its personal data."""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

import msgspec
from msgspec.structs import replace

from esb.config.specs.components import StepSpec
from esb.engine.routing.component_services import BusServices
from esb.engine.store.journeys import Journey, read_journey
from esb.engine.store.outbox.engine_queries import body_sha256
from esb.engine.store.outbox.rows import read_params
from esb.engine.store.reader import open_reader
from esb.engine.store.records import SentRecord
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import DecodeError, MessageError
from esb.message.csv.joined_rows import DeliveryRows, read_part_rows
from esb.message.delivery_marks import source_fields
from esb.message.message import Decoded
from esb.plugin.codecs import Codec
from esb.plugin.members import CodecMembers
from esb.redaction import is_login_header
from esb.testing.recordings.anonymizer import Anonymizer
from esb.testing.recordings.folder import Recorded

_RECEIVED = "SELECT uid FROM message WHERE route = ? AND made = 'source' AND +accepted_at >= ? ORDER BY id DESC LIMIT ?"
_SENT = f"""SELECT s.record, d.state = 'dead', {body_table.content()}, {body_table.content("o")},
d.params, m.trace FROM sent s JOIN delivery d ON d.id = s.delivery LEFT JOIN body b ON b.id = s.body
LEFT JOIN message m ON m.id = d.message LEFT JOIN body o ON o.id = m.body AND o.id <> coalesce(s.body, -1)
WHERE d.target = ? AND d.state IN ('delivered', 'dead') AND d.ended_at >= ?
ORDER BY s.delivery DESC LIMIT ?"""

MAX_UNPARSED_ANSWER_BYTES: Final = 20
"""An answer up to this size, such as `OK`, needs no format."""
_FORMAT_OF_START: Final = {
    b"{": "json",
    b"[": "json",
    b"<": "xml",
    b"MSH": "hl7",
    b"FHS": "hl7",
    b"BHS": "hl7",
    b"UNA": "edifact",
    b"UNB": "edifact",
    b"ISA": "x12",
}
_OF_ONE_REQUEST: Final = ("content-length", "content-encoding", "host", "idempotency-key", "x-forwarded-for")


def read_received(db: sqlite3.Connection, route: str, since: float, limit: int) -> list[Journey]:
    """The messages from the sources of a route, the oldest first."""
    uids = db.execute(_RECEIVED, (route, since, limit)).fetchall()
    return [found for (uid,) in reversed(uids) if (found := read_journey(db, uid)) is not None]


def read_traffic(data: Path, kind: str, name: str, since: float, limit: int) -> list[Recorded]:
    """The newest messages of all workers, the oldest first. Raises StoreError."""
    found: list[tuple[float, Recorded]] = []
    for folder in find_stores(data).values():
        with open_reader(folder) as reader:
            read = _read_received if kind == "route" else _read_sent
            found += reader.query(read, BodyFiles(folder / "bodies", durable=True), name, since, limit)
    return [item for _, item in sorted(found, key=lambda pair: pair[0])][-limit:]


def _read_received(
    db: sqlite3.Connection, bodies: BodyFiles, route: str, since: float, limit: int
) -> list[tuple[float, Recorded]]:
    found = []
    for item in read_received(db, route, since, limit):
        body = bodies.read(item.body_file, body_sha256(db, item.body_file)) if item.body_file else item.body
        headers = {
            name: value
            for name, value in item.headers.items()
            if not is_login_header(name) and name not in _OF_ONE_REQUEST and not name.startswith("esb-")
        }
        source = {name: value for name, value in source_fields(item.source).items() if value is not None}
        if body is not None:
            recorded = Recorded(body=body, media_type=item.media, headers=headers, source=source)
            found.append((item.message.accepted_at, recorded))
    return found


def _read_sent(
    db: sqlite3.Connection, bodies: BodyFiles, target: str, since: float, limit: int
) -> list[tuple[float, Recorded]]:
    """Reads the last attempts of ended deliveries, the oldest first, and one for each row of a part. A delivery that
    died without an answer is left out.
    """
    found = []
    rows = db.execute(_SENT, (target, since, limit)).fetchall()
    for packed, is_dead, data, file, received, received_file, params, trace in reversed(rows):
        record = msgspec.msgpack.decode(packed, type=SentRecord)
        if is_dead and not (record.status or record.answer):
            continue
        body = b"" if record.size is None else bodies.read(file, body_sha256(db, file)) if file else data
        if body is None or record.batch or record.answer_size > len(record.answer):
            continue
        url = urlsplit(record.address.rpartition(" ")[2])
        path = url._replace(scheme="", netloc="").geturl() if url.scheme in ("http", "https") else ""
        status = record.status or (422 if is_dead else 200)
        recorded = Recorded(
            body=body, media_type=record.media, path=path, rejected=bool(is_dead), status=status, answer=record.answer
        )
        received = bodies.read(received_file, body_sha256(db, received_file)) if received_file else received
        found += [(record.at, row) for row in _divide(replace(recorded, received=received or b""), params, trace)]
    return found


def _divide(sent: Recorded, params: bytes | None, trace: bytes | None) -> list[Recorded]:
    """Divides a recorded part of many rows into one record for each row. Any other delivery is returned as it is."""
    sent_rows = DeliveryRows.of(read_params(params).values)
    own_rows = read_part_rows(trace)
    if sent_rows is None or sent_rows.layout is None or own_rows is None or not sent.body:
        return [sent]
    bodies = sent_rows.layout.divide(sent.body)
    received_bodies = own_rows.layout.divide(sent.received) if sent.received else [b""] * len(bodies)
    return [replace(sent, body=bodies[at], received=received_bodies[at]) for at in sent_rows.sent_positions()]


def _query_fields(path: str) -> list[dict[str, str]]:
    return [{name: value} for name, value in parse_qsl(path.partition("?")[2], keep_blank_values=True)]


class Replacer:
    """Replaces personal data in recorded messages. `steps` are those whose formats the bodies may have. With `as_text`
    a body without a format is searched as a text."""

    def __init__(
        self, anonymizer: Anonymizer, services: BusServices, steps: Sequence[StepSpec], *, as_text: bool
    ) -> None:
        self._anonymizer = anonymizer
        self._services = services
        self._as_text = as_text
        self._configured = [
            services.codec(step.main_value, step.options.codec_options) for step in steps if step.effect.has_codec
        ]

    def learn(self, item: Recorded) -> None:
        """Remembers the personal words of a message."""
        self._anonymizer.learn(_query_fields(item.path))
        for body, is_answer in ((item.received, False), (item.body, False), (item.answer, True)):
            for codec, decoded in self._readings(body, is_answer=is_answer):
                self._anonymizer.learn([decoded.tree, decoded.about], CodecMembers.of(codec).personal)
                break

    def replace(self, item: Recorded) -> Recorded:
        """The message without personal data. Raises MessageError when the fields of a body cannot be found."""
        return replace(
            item,
            received=b"",
            body=self._replace_body(item.body, is_answer=False),
            answer=self._replace_body(item.answer, is_answer=True),
            headers=self._anonymizer.tree(item.headers),
            source=self._replace_source(item.source),
            path=self._replace_path(item.path),
        )

    def _replace_path(self, path: str) -> str:
        """Replaces personal data in a URL path. Other parts keep their spelling."""
        place, mark, query = path.partition("?")
        fields = _query_fields(path)
        if (replaced := self._anonymizer.tree(fields)) != fields:
            query = urlencode([pair for field in replaced for pair in field.items()], safe="/:,", quote_via=quote)
        elif (text := self._anonymizer.text(unquote(query))) != unquote(query):
            query = quote(text, "/&=:,")
        if (text := self._anonymizer.text(unquote(place))) != unquote(place):
            place = quote(text, "/&=:,")
        return place + mark + query

    def _replace_source(self, source: Any) -> Any:
        """Replaces personal data in `message.source`. Its `name` is a file name, on which a route may decide."""
        replaced = self._anonymizer.tree({key: value for key, value in source.items() if key != "name"})
        return {**replaced, "name": self._anonymizer.text(str(source["name"]))} if "name" in source else replaced

    def _replace_body(self, body: bytes, *, is_answer: bool) -> bytes:
        for codec, decoded in self._readings(body, is_answer=is_answer):
            tree = self._anonymizer.tree(decoded.tree, CodecMembers.of(codec).personal)
            is_same = tree == decoded.tree and not isinstance(tree, str)
            return self._replace_text(body) if is_same else codec.encode(tree, decoded.memory)
        if body and not self._as_text and not (is_answer and len(body) <= MAX_UNPARSED_ANSWER_BYTES):
            raise MessageError(f"no field can be found in {'an answer' if is_answer else 'a body'}")
        return self._replace_text(body)

    def _replace_text(self, body: bytes) -> bytes:
        encoding = "utf-8" if body == body.decode("utf-8", "ignore").encode() else "latin-1"
        return self._anonymizer.text(body.decode(encoding)).encode(encoding)

    def _readings(self, body: bytes, *, is_answer: bool) -> Iterator[tuple[Codec, Decoded]]:
        """The body decoded by each format that finds fields in it, beginning with the format that its first bytes
        suggest."""
        if not body:
            return
        start = body.removeprefix(b"\xef\xbb\xbf").lstrip()[:3]
        name = _FORMAT_OF_START.get(start) or _FORMAT_OF_START.get(start[:1])
        evident = [self._services.codec(name, {})] if name and self._services.registry.get("codec", name) else []
        for codec in [*evident, *(() if is_answer else self._configured)]:
            with suppress(DecodeError):
                decoded = codec.decode(body)
                if isinstance(decoded.tree, (dict, list)) and decoded.tree not in ({"rows": []}, []):
                    yield codec, decoded
