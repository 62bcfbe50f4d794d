"""Opens the drafts and files that esb itself has encoded or encrypted, and searches their content."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from esb.config.sealed_files import DEAD_FRAMES_FOLDER, is_sealed_file, read_sealed
from esb.config.store_key import find_cipher
from esb.config.stored_tables import EDITS_FOLDER, STORED_FOLDER
from esb.engine.store.sqlite.body_file import BODIES_FOLDER, ENCRYPTED_SUFFIX, body_file_of
from esb.features.drafts.draft import ConfigDraft
from esb.features.erasure.store.content_search import ContentMatch, ContentSearch, pieces_of


def search_draft(content: ContentSearch, row: Mapping[str, Any]) -> ContentMatch:
    """Searches the files of a draft, which are Base64, or the cells of a table behind the names of their columns."""
    if row["kind"] == "config":
        draft = msgspec.json.decode(row["content"], type=ConfigDraft)
        return content.search_all({*draft.files.values(), *draft.created.values()})
    if row["kind"] == "table" and row["content"]:
        table = msgspec.msgpack.decode(row["content"])
        pairs = (zip(table["columns"], cells, strict=False) for _, cells in (*table["base"], *table["rows"]))
        text = "\n".join(f"{column}: {cell}" for some in pairs for column, cell in some)
        return ContentMatch.FOUND if content.is_in(text.encode()) else ContentMatch.NOTHING
    return ContentMatch.NOTHING


def describe_draft(row: Mapping[str, Any]) -> str:
    """The id of a draft, with the people who can discard it."""
    if row["kind"] == "config":
        return f"{row['id']} by {msgspec.json.decode(row['about'], type=ConfigDraft).author}"
    if row["kind"] == "table":
        return f"{row['id']} by {' and '.join(msgspec.msgpack.decode(row['about'])['authors'])}"
    return str(row["id"])


def search_file(content: ContentSearch, path: Path) -> ContentMatch:
    """Searches any file. Raises OSError, and EsbError when it cannot be decrypted."""
    from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher

    if path.parent.name == DEAD_FRAMES_FOLDER:
        frame = FrameCipher(find_cipher(path)).open(read_sealed(path))
        return content.search_cell(frame.data) if frame.is_whole else ContentMatch.UNREADABLE
    if is_sealed_file(path) or path.match(f"{STORED_FOLDER}/*.table") or path.match(f"{EDITS_FOLDER}/*.edits"):
        return ContentMatch.FOUND if content.is_in_cell(read_sealed(path)) else ContentMatch.NOTHING
    if path.match(f"{BODIES_FOLDER}/*{ENCRYPTED_SUFFIX}"):
        return content.search(body_file_of(path.parent.parent, path.name.removesuffix(ENCRYPTED_SUFFIX)).pieces())
    with path.open("rb") as file:
        return content.search(pieces_of(file))
