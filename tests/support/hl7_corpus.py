"""The HL7 files of the corpora. Three of them are not messages."""

import json

from support.paths import CORPORA


def corpus_files() -> list[bytes]:
    cases = [json.loads(line) for line in (CORPORA / "manifest.jsonl").read_text().splitlines()]
    return [(CORPORA / case["files"][0]).read_bytes() for case in cases if case["corpus"] == "hl7-misc"]
