"""The HL7 files of the corpora. Three of them are not messages."""

from __future__ import annotations

import json
import os
from pathlib import Path

CORPORA = Path(os.environ.get("ESB_CORPORA", Path(__file__).resolve().parents[2] / "shared" / "corpora"))


def corpus_files() -> list[bytes]:
    cases = [json.loads(line) for line in (CORPORA / "manifest.jsonl").read_text().splitlines()]
    return [(CORPORA / case["files"][0]).read_bytes() for case in cases if case["corpus"] == "hl7-misc"]
