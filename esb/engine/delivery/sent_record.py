"""Makes the stored record of an attempt.

Logins and secrets are removed here, irreversibly. The values of hidden fields stay, as they do in bodies, and are
masked when they are shown.
"""

from collections.abc import Collection, Mapping, Sequence
from http import HTTPStatus
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.engine.store.records import MAX_ANSWER_BYTES, MAX_UNEXPECTED_BYTES, SentRecord, StoredDelivery
from esb.message.built_request import BuiltRequest
from esb.message.delivery_marks import planned_values
from esb.message.exchange import Exchange
from esb.message.masking.encodings import MIN_CUT_CHARS
from esb.message.masking.secret_search import search_for
from esb.plugin.targets import Reply
from esb.redaction import MIN_SECRET_CHARS, is_login_header, mask_login

MAX_NOTE_CHARS: Final = 1024

_pack = msgspec.msgpack.Encoder(enc_hook=str).encode
_NO_EXCHANGE: Final = Exchange()


class SentRecorder:
    """Makes the records and the notes of the attempts of one lane. Each attempt begins with `prepare`.

    Most attempts have the headers, secrets and note of the one before, so the last of each is cached.
    """

    __slots__ = (
        "_headers",
        "_last_note",
        "_login_names",
        "_secrets",
        "_secrets_of",
        "_sent_headers",
    )

    def __init__(self) -> None:
        self._sent_headers: Mapping[str, str] = {}
        self._login_names: Collection[str] = ()
        self._headers: Mapping[str, str] = {}
        """The sent headers without logins."""
        self._secrets_of: tuple[frozenset[str], list[str], Collection[str]] = (frozenset(), [], ())
        """The inputs of `_secrets`: the configured secrets, the logins, and the secrets of templates."""
        self._secrets: frozenset[str] = frozenset()
        self._last_note = ("", "")
        """The last note, as it came and as it is stored."""

    def prepare(self, exchange: Exchange | None, secrets: frozenset[str]) -> None:
        """Collects the headers of a delivery attempt, and the credentials that must be removed from its stored record.
        `secrets` are the values of `[secrets]`.
        """
        exchange = exchange or _NO_EXCHANGE
        logins = self._secrets_of[1]
        if exchange.headers != self._sent_headers or exchange.logins != self._login_names:
            self._sent_headers = exchange.headers
            self._login_names = exchange.logins
            self._headers, logins = _split_headers(exchange)
        sent = () if exchange.secrets is None else exchange.secrets.values  # these are hidden however short they are
        if (secrets, logins, sent) != self._secrets_of:
            self._secrets_of = (secrets, logins, sent)
            self._last_note = ("", "")
            long_enough = frozenset(secret for secret in (*secrets, *logins) if len(secret) >= MIN_SECRET_CHARS)
            self._secrets = long_enough.union(sent)

    def take_exchange(self, delivery: StoredDelivery, secrets: frozenset[str]) -> Exchange | None:
        """Detaches the adapter's report of an ended attempt (its `exchange`) from the delivery, and returns it. Also
        calls `prepare` with it, so that the record of the attempt can be made.
        """
        exchange = delivery.exchange
        delivery.exchange = None
        self.prepare(exchange, secrets)
        return exchange

    def without_secrets(self, text: str) -> str:
        """The text of a failure with `***` for each secret."""
        return _storable(search_for(self._secrets, MIN_CUT_CHARS).hide_in_error(text))

    def answer(self, body: bytes) -> bytes:
        """An answer of the target with `***` for each secret."""
        return search_for(self._secrets, MIN_CUT_CHARS).hide_in_bytes(body)

    def note(self, text: str) -> str:
        """Returns the note of a receipt without secrets, even where an adapter has cut it within one."""
        if text != self._last_note[0]:
            self._last_note = (text, self._clean_note(text))
        return self._last_note[1]

    def _clean_note(self, text: str) -> str:
        if self._secrets:
            search = search_for(self._secrets, MIN_SECRET_CHARS)
            if search.may_be_in(text):
                text = search.hide(text)
        return mask_login(_storable(text)[:MAX_NOTE_CHARS])

    def record(
        self, delivery: StoredDelivery, exchange: Exchange | None, at: float, reply: Reply | None, evidence: bytes = b""
    ) -> bytes | None:
        """The SentRecord in MessagePack; None when no adapter got the delivery."""
        if exchange is None:
            return None
        _, packed = self._record(delivery, exchange, at, reply, evidence)
        return packed

    def record_all(
        self, rows: Sequence[StoredDelivery], exchange: Exchange, at: float, reply: Reply | None
    ) -> Mapping[int, bytes]:
        """The records of deliveries that differ only in their size, by size."""
        record, packed = self._record(rows[0], exchange, at, reply, evidence=b"")
        sizes = {row.size for row in rows}
        if record.size is None:
            return dict.fromkeys(sizes, packed)
        return {size: _pack(replace(record, size=size)) for size in sizes}

    def _record(
        self, delivery: StoredDelivery, exchange: Exchange, at: float, reply: Reply | None, evidence: bytes
    ) -> tuple[SentRecord, bytes]:
        """Builds the record of an attempt, and returns it with its packed form.

        Cleaning is slow, so a success is cleaned only when it may have a secret or cannot be packed.
        """
        status = exchange.status
        answer = exchange.answer
        if answer is None:
            status = None if reply is None else reply.status
            answer = evidence if reply is None else reply.body
        is_about_others = exchange.batch and (not exchange.unexpected or status == HTTPStatus.MULTI_STATUS)
        if is_about_others or type(answer) is not bytes:
            answer = b""
        limit = MAX_UNEXPECTED_BYTES if exchange.unexpected and not exchange.batch else MAX_ANSWER_BYTES
        address = mask_login(exchange.address) if "@" in exchange.address else exchange.address
        record = SentRecord(
            at=at,
            address=address,
            headers=self._headers,
            media=delivery.media,
            size=delivery.size if exchange.has_body else None,
            status=status,
            answer=answer[:limit],
            answer_size=len(answer),
            batch=exchange.batch,
            values=planned_values(delivery.values),
            request=None if exchange.built is None else self._clean_request(exchange.built),
        )
        try:
            packed = _pack(record)
        except UnicodeEncodeError:
            pass
        else:
            if not self._secrets or not (evidence or self._has_secret(packed, answer, limit)):
                return record, packed
        record = self._clean(record, answer, limit)
        return record, _pack(record)

    def _clean_request(self, request: BuiltRequest) -> BuiltRequest:
        search = search_for(self._secrets)
        fields = {name: search.hide(text) for name, text in request.fields.items()}
        return replace(request, fields=fields, body=request.body and search.hide_in_bytes(request.body))

    def _has_secret(self, packed: bytes, answer: bytes, limit: int) -> bool:
        """Whether a packed record may contain a secret, or the beginning of one where its answer is cut."""
        if len(answer) > limit:
            packed += answer[: 2 * limit]
        return search_for(self._secrets).may_be_in(packed.replace(b"\0", b"").decode("latin-1"))

    def _clean(self, record: SentRecord, answer: bytes, limit: int) -> SentRecord:
        """The record without secrets. The response is cut afterwards, so that no beginning of a secret is left."""

        def clean(text: str) -> str:
            return _storable(search_for(self._secrets).hide(text))

        return replace(
            record,
            address=clean(record.address),
            headers={clean(name): clean(value) for name, value in record.headers.items()},
            values={name: clean(value) for name, value in record.values.items()},
            answer=self.answer(answer[: 2 * limit])[:limit],
        )


def _split_headers(exchange: Exchange) -> tuple[Mapping[str, str], list[str]]:
    """The headers without logins, and the values of the logins without a scheme such as `Bearer`."""
    if not exchange.logins and not any(map(is_login_header, exchange.headers)):
        return exchange.headers, []
    headers = {}
    logins = []
    for name, value in exchange.headers.items():
        if name in exchange.logins or is_login_header(name):
            logins.append(value.split(" ", 1)[-1])
        else:
            headers[name] = value
    return headers, logins


def _storable(text: str) -> str:
    """The text with escapes for characters that cannot be stored."""
    return text if text.isascii() else text.encode("utf-8", "backslashreplace").decode()
