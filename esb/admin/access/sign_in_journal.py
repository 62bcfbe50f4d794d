"""Writes the sign-ins that succeed to the journal."""

import logging
from typing import Final

from esb.admin.access.logins import Login
from esb.admin.access.refusal_journal import MAX_RECORDS, MAX_TEXT_CHARS, PERIOD_S, WriteAction
from esb.clock import Clock
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import EsbError

log = logging.getLogger("esb.admin")

SIGNED_IN: Final = "sign in"


class SignInJournal:
    """Writes successful sign-ins to the journal, at a limited rate.

    A program signs in with each request. So in each period a person gets one record for each method and address, and
    `MAX_RECORDS` at most.
    """

    def __init__(self, write: WriteAction, clock: Clock) -> None:
        self._write = write
        self._clock = clock
        self._recorded: dict[str, dict[str, float]] = {}
        """For each person, the time of the last record of each way and address."""

    async def record(self, login: Login, way: str, address: str) -> None:
        """Records a sign-in, unless an equal one was recorded in this period. A failed write is only logged, because an
        operator must be able to sign in at a bus with a full disk.
        """
        actor = login.user or login.account or "admin key"
        place = f"{way} from {address}"
        now = self._clock.now()
        own = {known: at for known, at in self._recorded.get(actor, {}).items() if now - at < PERIOD_S}
        if place in own or len(own) >= MAX_RECORDS:
            return
        self._recorded = {name: item for name, item in self._recorded.items() if now - max(item.values()) < PERIOD_S}
        self._recorded[actor] = {**own, place: now}
        remarks = [f"known as {login.alias[:MAX_TEXT_CHARS]}"] if login.alias else []
        remarks += ["further ones are only logged for up to an hour"] if len(own) == MAX_RECORDS - 1 else []
        try:
            await self._write(OperatorAction(what=SIGNED_IN, actor=actor, why="; ".join(remarks)), place)
        except EsbError as error:
            log.warning("a sign-in of %r is not in the audit log: %s", actor, error)
