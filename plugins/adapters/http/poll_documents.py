"""Stops a poll at a page that is not the expected document, so that its position stays."""

from __future__ import annotations

from typing import Any

from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import MAX_EVIDENCE_BYTES
from esb_plugins.adapters.http.poll_options import HttpPoll

from esb import Context, Rejected


class PollDocuments:
    """Compares the pages of one source with its earlier ones."""

    def __init__(self, options: HttpPoll, context: Context) -> None:
        self._items = options.items or ""
        self._others = " ".join((options.next or "", options.cursor or "", *options.state.values()))
        self._place = ".".join((*context.name.split(".")[:2], "from"))
        self._partner = context.documents.partner(self._place, options.poll, self._items)

    def require_expected(self, response: Response, tree: Any, *, has_items: bool) -> None:
        """Raises Rejected for an unexpected page."""
        reason = ""
        if response.body:
            reason = self._partner.check_response(response.body, response.headers.get("content-type", ""))
        reason = reason or self._partner.check_items(tree, self._items, self._others, has_items=has_items)
        if reason:
            advice = f'if it is right, write a [[waive]] with code = "W481", at = "{self._place}", reason and until'
            text = f"answered {response.status}, but not with the expected document: {reason}; {advice}"
            raise Rejected(text, evidence=response.body[:MAX_EVIDENCE_BYTES], code="D543")
