"""The rules for the content of messages: a source acknowledges no body that it has dropped, and letters and headers
arrive unchanged.
"""

import re
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from esb.errors import DecodeError, MessageError
from esb.message.passed_headers import LEFT_OUT
from esb.plugin.codecs import Codec
from esb.testing.plugin_checks.findings import NotTried, Violation
from esb.testing.plugin_checks.source_session import SourceSession, open_session
from esb.testing.plugin_checks.targets import open_target_session
from esb.testing.plugin_checks.trial import ComponentTrial
from esb.testing.plugin_checks.waiting import END_S, QUIET_S, wait_until

UNDERSTOOD: Final = "nothing is acknowledged that was not understood"
ENCODING: Final = "a letter in another encoding is not replaced or dropped"
HEADER = "x-check"
MARK = "header-8Zr4"
_LATIN_1: Final = "ü".encode("latin-1")
_LAST_LETTER: Final = re.compile(rb"[A-Za-z](?=[^A-Za-z]*\Z)")


def with_letter(body: bytes, letter: bytes) -> bytes:
    """Inserts `letter` after the last letter of a body, where most formats have a value."""
    found = _LAST_LETTER.search(body)
    end = len(body) if found is None else found.end()
    return body[:end] + letter + body[end:]


def _require_letter(body: bytes, arrived: bytes) -> None:
    if "\ufffd".encode() in arrived or arrived in (body, with_letter(body, b"?")):
        raise Violation(
            f"altered: {with_letter(body, _LATIN_1)!r:.60} became {arrived!r:.60}. "
            "Pass the bytes on, or refuse the message"
        )


async def check_source_contents(trial: ComponentTrial) -> None:
    """Lets the peer send bodies that are not of the sample's format."""
    if trial.sample.source_peer is None:
        return
    if trial.sample.verdicts:
        with trial.report.rule(UNDERSTOOD):
            await _try_strange_bodies(trial)
    with trial.report.rule(ENCODING):
        async with open_session(trial) as session:
            await _is_acknowledged(session, with_letter(trial.sample.body, _LATIN_1))
            for offer in session.accept.stored:
                _require_letter(trial.sample.body, offer.body)


async def _try_strange_bodies(trial: ComponentTrial) -> None:
    async with open_session(trial) as session:
        for body in (item for item in (b"", b"?") if item != trial.sample.keep_alive):
            if await _is_acknowledged(session, body) and not session.accept.stored:
                raise Violation(f"lost: the body {body!r} is acknowledged, and has not reached accept")
            session.accept.stored.clear()


async def _is_acknowledged(session: SourceSession, body: bytes) -> bool:
    """Lets the peer send a body, and returns whether the source has acknowledged it. Returns False if the peer cannot
    send such a body.
    """
    sending = session.send(body)
    await wait_until(lambda: sending.done() or session.accept.stored or session.failure, END_S / 4)
    await wait_until(sending.done, QUIET_S)
    return sending.done() and sending.exception() is None and sending.result() == "yes"


async def check_target_contents(trial: ComponentTrial) -> None:
    """Delivers a body that is not UTF-8, and a message with a header."""
    if trial.component.targets is not None or trial.sample.target_peer is None:
        return
    with trial.report.rule(ENCODING):
        async with open_target_session(trial) as session:
            body = with_letter(trial.sample.body, _LATIN_1)
            if await session.deliver(replace(session.new_delivery(), content=body, size=len(body))) is None:
                for arrived, _ in session.script.seen:
                    _require_letter(trial.sample.body, arrived)
    if "pass_headers" in trial.component.options.__struct_fields__:
        with trial.report.rule("pass_headers passes a header on, or names it as left out"):
            await _try_passed_header(trial)


async def _try_passed_header(trial: ComponentTrial) -> None:
    async with open_target_session(trial, options={"pass_headers": ["*"]}) as session:
        delivery = replace(session.new_delivery(), headers={HEADER: MARK})
        if error := await session.deliver(delivery):
            raise NotTried(f"the delivery ends as {type(error).__name__}")
        recorded = delivery.exchange.headers
        has_arrived = any(MARK.encode() in message for message, _ in session.script.seen)
        if not (has_arrived or MARK in recorded.values() or HEADER in recorded.get(LEFT_OUT, "")):
            raise Violation("the header is neither sent nor named. Use HeaderFilter, and record the request")


def try_bytes_behind_the_end(trial: ComponentTrial, codec: Codec) -> None:
    """Checks that a codec does not ignore bytes after the end of a document.

    They must change the tree, or be refused.
    """
    if trial.component.sample is None:
        raise NotTried("it has no sample")
    body = trial.body(0)
    try:
        alone = codec.decode(body).tree
    except MessageError as error:
        raise NotTried(f"its sample is not read: {error}") from error
    for rest in (b"more", *filter(None, [trial.sample.other])):
        with suppress(DecodeError):
            if codec.decode(body + rest).tree == alone:
                raise Violation(f"lost: {rest!r:.60} behind the sample is dropped without an error")
