"""Remembers the good documents of each partner, as the evidence for `esb.message.trees.expected_documents`."""

import hashlib
import re
import threading
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final

from msgspec.structs import replace

from esb.message.doubt_names import NOT_FOUND_PAGE, UNEXPECTED_DOCUMENT
from esb.message.guesses import note_guess
from esb.message.trees.expected_documents import (
    MAX_NAMES,
    Evidence,
    Kind,
    ListPlace,
    find_list,
    is_web_page,
    judge_kind,
    judge_names,
    with_names,
)
from esb.message.trees.failure_reports import ReadsField, judge_first_page, judge_report

MAX_PARTNERS: Final = 5000
DATA_RUN: Final = 5
"""So many answers with data in a row show that a partner's first answer, a web page, was an outage."""
_BODY_PATH: Final = re.compile(r"""(?<![\w.])body((?:\.\??@?\w+\b(?!\()|\[\??(?:"[^"]*"|'[^']*')\])+)""")
_PATH_NAME: Final = re.compile(r"""\.\??(@?\w+)|"([^"]*)"|'([^']*)'""")


class Partner:
    """Checks the documents of one partner against the good ones that it has sent before.

    A partner is the sender at one place of the configuration. Each check learns from a good document and returns "".
    For an unexpected document it returns the reason.
    """

    def __init__(self, evidence: Evidence, save: Callable[[Evidence], None], is_waived: Callable[[str], bool]) -> None:
        self._evidence = evidence
        self._save = save
        self._is_waived = is_waived
        self._data_responses_in_row = 0
        self._last_names: list[list[str]] | None = None

    @property
    def has_list(self) -> bool:
        """Whether the partner has sent a good document with the expected list of items before."""
        return self._evidence.names is not None

    @property
    def has_responded(self) -> bool:
        """Whether the partner has sent a good response before, with which later ones can be compared."""
        return self._evidence.kind is not None

    def learn_response(self) -> None:
        """Records that the partner has given a good response, which `check_response` may not have seen."""
        if not self.has_responded:
            self._update_evidence(replace(self._evidence, kind="data"))

    def check_response(
        self, body: bytes, media_type: str, *, is_unread: bool = False, status: int = 200, is_batch: bool = False
    ) -> str:
        """Checks whether a response is unexpectedly a web page. A first page is unexpected if it tells of an outage.

        If nothing else reads the response (`is_unread`), a report of an error is unexpected too.
        """
        kind: Kind = "web page" if is_web_page(body, media_type) else "data"
        failure = ""
        if kind == "web page" and not self.has_responded:
            failure = judge_first_page(body, is_unread=is_unread)
        elif kind == "data" and is_unread:
            failure = judge_report(status, body, media_type, is_batch=is_batch)
        if failure and not self._is_waived(UNEXPECTED_DOCUMENT):
            return failure
        if kind == self._evidence.kind:
            self._data_responses_in_row = 0
            return ""
        if reason := judge_kind(self._evidence, kind):
            return "" if self._is_waived(UNEXPECTED_DOCUMENT) else reason
        self._data_responses_in_row += kind == "data" and bool(body)
        if self._evidence.kind is None or self._data_responses_in_row >= DATA_RUN:
            self._update_evidence(replace(self._evidence, kind=kind))
        return ""

    def check_report(self, body: bytes, media_type: str, reads_field: ReadsField) -> str:
        """Checks whether a response that a route reads reports an error, in fields at which that route never looks."""
        failure = judge_report(HTTPStatus.OK, body, media_type, reads_field=reads_field)
        return "" if failure and self._is_waived(UNEXPECTED_DOCUMENT) else failure

    def check_miss(self, body: bytes, media_type: str) -> str:
        """Returns a reason if a "not found" response is a web page, which this partner does not usually send, or else
        "".

        The response is no good document, so nothing is learnt from it.
        """
        reason = judge_kind(self._evidence, "web page") if is_web_page(body, media_type) else ""
        return "" if reason and self._is_waived(NOT_FOUND_PAGE) else reason

    def check_items(self, tree: Any, items: str, others: str, *, has_items: bool) -> str:
        """Checks whether a page has the list that the expression `items` reads.

        `others` is the text of the other expressions that read the page.
        """
        paths = _find_paths(items)
        if not paths:
            return ""
        lists = [find_list(tree, path) for path in paths]
        if has_items:
            self.learn(lists[0])
            return ""
        if any(place.value is not None for place in lists[1:]):
            return ""
        return self.check_empty(lists[0], {name for path in _find_paths(others) for name in path})

    def list_new_fields(self, tree: Any, items: str) -> list[tuple[str, Any]]:
        """Returns the names and values of the fields that no good document had.

        Call it for a page that `check_items` has found unexpected.
        """
        fields = find_list(tree, _find_paths(items)[0]).other_fields()
        return [field for digest, field in fields.items() if digest not in (self._evidence.names or ())]

    def check_empty(self, place: ListPlace, read_names: Collection[str] = (), *, is_record: bool = False) -> str:
        """Checks whether a document without items is really an empty list, and not an error report in its place.

        An error report may have an empty list too. So the document adds nothing to what is known of the partner's good
        documents, unless the check is waived.
        """
        if not self.has_list and place.is_plainly_empty():
            self.learn(place)
        if place.value is not None:
            return ""
        reason = judge_names(self._evidence, place, read_names, is_record=is_record)
        if reason and self._is_waived(UNEXPECTED_DOCUMENT):
            self.learn(place)
            return ""
        return reason

    def learn(self, place: ListPlace) -> None:
        """Remembers the field names of a good document, to compare the partner's later documents with them."""
        names = list(map(list, place.owners))
        if names != self._last_names:
            self._last_names = names if sum(map(len, names)) <= MAX_NAMES else None
            self._update_evidence(with_names(self._evidence, place))

    def note_empty(self, reason: str, place: str = "") -> None:
        """Raises a notice for the current message: a partner's document is not the expected one, and is treated as an
        empty list.
        """
        meaning = f"a document counts as empty, but is not the expected one: {reason}"
        note_guess(meaning, "get the document again, or correct the name of the list", place, is_notice=True)

    def _update_evidence(self, evidence: Evidence) -> None:
        if evidence != self._evidence:
            self._evidence = evidence
            self._save(evidence)


class KnownDocuments:
    """Remembers what the good documents of each partner looked like, so that an unexpected one can be recognised.

    A running bus fills `evidence` from its store, and sets `on_change` and `has_waiver`.
    """

    def __init__(self) -> None:
        self.evidence: dict[str, Evidence] = {}
        self.on_change: Callable[[str], None] = lambda key: None
        self.has_waiver: Callable[[str, str], bool] = lambda place, doubt: False
        self._lock = threading.Lock()
        self._cached_partner = lru_cache(MAX_PARTNERS)(self._make_partner)

    def partner(self, place: str, *settings: str) -> Partner:
        """Returns the checker for the documents of the system at a place of the configuration, such as `target.erp`.

        With other `settings`, such as a new URL, the system counts as another partner.
        """
        return self._cached_partner(place, settings)

    def clear(self) -> None:
        """Forgets all that was learned about the partners' documents, so that one test does not depend on another."""
        self.evidence.clear()
        self._cached_partner.cache_clear()

    def _make_partner(self, place: str, settings: Sequence[str]) -> Partner:
        key = hashlib.sha256(ascii((place, settings)).encode()).hexdigest()[:32]
        return Partner(
            evidence=self.evidence.get(key, Evidence()),
            save=lambda evidence: self._save(key, evidence),
            is_waived=lambda doubt: self.has_waiver(place, doubt),
        )

    def _save(self, key: str, evidence: Evidence) -> None:
        """Remembers what a partner's good documents look like (`evidence`), and reports the change to `on_change`.

        Beyond `MAX_PARTNERS` the oldest partner is forgotten.
        """
        with self._lock:
            self.evidence[key] = evidence
            if len(self.evidence) > MAX_PARTNERS:
                oldest = next(iter(self.evidence))
                del self.evidence[oldest]
                self.on_change(oldest)
        self.on_change(key)


@lru_cache(1024)
def _find_paths(expression: str) -> Sequence[Sequence[str]]:
    """Returns the names of each path below `body`, up to its first index or function."""
    return [list(map("".join, _PATH_NAME.findall(path))) for path in _BODY_PATH.findall(expression)]
