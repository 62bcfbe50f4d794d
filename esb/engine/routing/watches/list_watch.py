"""Compares the documents whose list a split or an `each` reads with the good ones of their route."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from esb.config.contracts.contract import field_path
from esb.engine.routing.purpose import PURPOSE
from esb.expressions.body_reads import Keys
from esb.message.trees.expected_documents import find_list
from esb.message.trees.tree_rules import TreeRules
from esb.plugin.known_documents import KnownDocuments, Partner


class ListWatch:
    """Detects a document whose list is unexpectedly empty or missing, by comparing it with earlier documents of its
    route.

    `read_paths` are the paths that the route's expressions read. A dry run collects its own evidence.
    """

    def __init__(self, route: str, read_paths: Iterable[Keys]) -> None:
        self._place = f"route.{route}.do"
        self._read_paths = frozenset(read_paths)
        self._documents = KnownDocuments()
        self._is_live = False

    def use_evidence(self, documents: KnownDocuments) -> None:
        """Makes the check for unexpectedly empty lists use the documents that the running bus has seen so far.

        A preview adds nothing to that record.
        """
        self._documents = documents
        self._is_live = True

    def partner(self, path: Keys) -> Partner:
        """Returns what is known about earlier documents with a list at this path below `body`."""
        return self._documents.partner(self._place, *path)

    def learn(self, tree: Any, path: Keys) -> None:
        """Remembers a document that has items as a good one."""
        if not (self._is_live and PURPOSE.get().is_preview):
            self.partner(path).learn(find_list(tree, path))

    def check_empty(self, tree: Any, path: Keys, rules: TreeRules, *, is_record: bool) -> None:
        """Reports a probably wrong result if a document has no items at `path`, and the route's earlier documents make
        that unexpected. Without earlier ones, only the split of XML is checked, for items with another name. HL7 and
        EDI are not checked, since most of their segments are optional.
        """
        partner = self.partner(path)
        if rules.numbered:
            return
        location = find_list(tree, path)
        if not partner.has_list:
            if rules.xml and not is_record and location.has_only_other_items():
                partner.note_empty("it lacks the list, and has only items with another name", field_path(path))
            return
        if rules.xml and location.value == []:  # `arrays` has made it
            location = replace(location, value=None)
        read_names = self._names_beside(path) if is_record and location.value is None else ()
        reason = partner.check_empty(location, read_names, is_record=is_record)
        if reason:
            partner.note_empty(reason, field_path(path))

    def _names_beside(self, path: Keys) -> set[str]:
        """The names that the route reads in the objects along this path."""
        return {
            name
            for read in self._read_paths
            for depth, name in enumerate(read[: len(path)])
            if read[:depth] == path[:depth]
        }
