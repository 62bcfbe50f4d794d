"""Shares a canary trial with the other members of a group: all members use the evidence of all, and an operator ends or
promotes the trial at one member for the whole group."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct

from esb.config.policies.canary_limits import Evidence
from esb.engine.peers import Disconnected, Notice, Peers
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.tasks import Tasks
from esb.errors import DecodeError
from esb.features.canary.trial import CanaryTrial, TrialGroup

log = logging.getLogger("esb.canary")

EVIDENCE: Final = "trial"
"""The kind of messages that carry evidence."""
UNDONE, PROMOTED = "trial", "promotion"
"""Notices for the whole group. Their name is the hash of the tried configuration."""
VERSION: Final = 1


class EvidenceMessage(Struct, frozen=True, array_like=True):
    """The evidence of one member for a running and a tried configuration."""

    version: int
    node: str
    running: str
    tried: str
    seen: Evidence


_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(EvidenceMessage).decode


class CanarySync:
    """Connects the trial of this process with the group."""

    def __init__(self, trial: CanaryTrial, membership: Peers, tasks: Tasks) -> None:
        self._trial = trial
        self._membership = membership
        self._tasks = tasks

    def open(self) -> None:
        """Sends and receives from now on. This replaces the trial that was connected before."""
        self._membership.message_handlers[EVIDENCE] = self._on_evidence
        self._membership.notice_handlers[UNDONE] = self._on_undone
        self._membership.notice_handlers[PROMOTED] = self._on_promoted
        self._trial.group = TrialGroup(self._share, partial(self._announce, UNDONE), partial(self._announce, PROMOTED))
        known = self._membership.active_notice(PROMOTED, self._trial.config.hash)
        if known is not None:
            self._on_promoted(known)  # the notice came before this start

    async def _share(self, seen: Evidence) -> None:
        plan = self._trial.plan
        try:
            await self._membership.broadcast(
                EVIDENCE,
                _pack(EvidenceMessage(VERSION, self._membership.local_id, plan.before, plan.after, seen)),
            )
        except Disconnected as error:
            log.info("trial results cannot be sent to the other nodes: %s", error)

    def _announce(self, what: str, act: OperatorAction) -> None:
        self._membership.announce(what, self._trial.config.hash, act.why, act.actor)

    async def _on_evidence(self, body: bytes) -> None:
        try:
            word = _unpack(body)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise DecodeError(f"not a valid trial result: {error}", code="M297") from error
        plan = self._trial.plan
        if word.node != self._membership.local_id and (word.running, word.tried) == (
            plan.before,
            plan.after,
        ):
            await self._trial.add_evidence(word.node, word.seen)

    def _is_about_trial(self, notice: Notice) -> bool:
        return notice.on and notice.name == self._trial.config.hash and self._trial.state == "tried"

    def _on_undone(self, notice: Notice) -> None:
        """Another member has ended the trial."""
        if self._is_about_trial(notice):
            act = OperatorAction(what="canary undo", actor=notice.by, why=notice.reason)
            self._tasks.start(self._trial.undo_here(act), name="end of a canary trial")

    def _on_promoted(self, notice: Notice) -> None:
        """Another member runs the tried configuration now. Promotions from before this trial do not count."""
        if self._is_about_trial(notice) and notice.at > self._trial.began:
            self._trial.promoted_by = OperatorAction(what="promote", actor=notice.by, why=notice.reason)
