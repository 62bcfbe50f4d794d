"""Turns a "not found" that the asking step expects into a receipt.

It is a response, although its target reports a rejection.
"""

from collections.abc import Awaitable
from hashlib import sha256
from http import HTTPStatus

from esb.config.policies.retry import Failure
from esb.config.specs.targets import TargetSpec
from esb.engine.peers import Peers
from esb.engine.store.records import StoredDelivery
from esb.errors import Rejected
from esb.plugin.known_documents import KnownDocuments, Partner
from esb.plugin.targets import Receipt, Reply

_NO_DATA = "not found, and the target has never returned data. Check its URL, or write ok = 'status in [200, 404, 410]'"
NEVER_FOUND = Failure(kind="permanent", code=Rejected.code, text=_NO_DATA, summary=_NO_DATA)
"""The failure that such a response counts as, while a wrong URL may be its cause."""
_NOTICE_SCOPE = "has data"


class ExpectedMiss(Receipt, frozen=True):
    """The receipt for a "not found" response that the asking step expects."""


async def accept_miss(delivery: StoredDelivery, sending: Awaitable[Receipt | None]) -> Receipt | None:
    """Awaits an attempt, and returns a receipt in place of the rejection "not found"."""
    try:
        return await sending
    except Rejected as error:
        if not error.is_not_found:
            raise
    is_gone = delivery.exchange is not None and delivery.exchange.status == HTTPStatus.GONE
    status = 410 if is_gone else 404
    return ExpectedMiss(note=f"{status} not found", reply=Reply(status=status))


class DataEvidence:
    """Knows whether a target has ever returned data from its present address, to any worker or node."""

    def __init__(self, spec: TargetSpec, documents: KnownDocuments, peers: Peers) -> None:
        self._place = f"target.{spec.name}"
        self._address = str(spec.main_value)
        self._notice_name = sha256(f"{self._place} {self._address}".encode()).hexdigest()[:32]
        self._documents = documents
        self._peers = peers

    @property
    def exists(self) -> bool:
        return self._partner.has_responded or self._is_announced

    def learn(self, receipt: Receipt | None) -> None:
        """Remembers that the target has returned data, and tells the other members of the cluster the first time."""
        if receipt is None or receipt.reply is None or receipt.reply.status >= HTTPStatus.MULTIPLE_CHOICES:
            return
        self._partner.learn_response()
        if self._peers.is_clustered and not self._is_announced:
            self._peers.announce(_NOTICE_SCOPE, self._notice_name, reason="", by="lookup")

    @property
    def _partner(self) -> Partner:
        """The record of this target's earlier responses. An HTTP target with a fixed host uses the same record, so all
        its good responses count.
        """
        return self._documents.partner(self._place, self._address, "")

    @property
    def _is_announced(self) -> bool:
        return self._peers.active_notice(_NOTICE_SCOPE, self._notice_name) is not None
