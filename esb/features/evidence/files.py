"""Turns a piece of evidence into the file that a person gets."""

import gzip
import re
from base64 import b64decode

lazy from esb.features.evidence.endpoints import EvidenceFile


def name_file(piece: EvidenceFile) -> str:
    """Returns a unique file name for a signed document or receipt.

    A document that was sent again with other content has two names.
    """
    name = re.sub(r"[^\w.-]", "-", piece["name"])
    return f"{name}.{piece['id'][:8]}.eml"


def unpack(piece: EvidenceFile) -> bytes:
    """Returns the bytes as they were signed."""
    return gzip.decompress(b64decode(piece["content"]))
