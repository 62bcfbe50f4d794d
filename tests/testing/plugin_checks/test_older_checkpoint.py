"""A source is started from an older checkpoint. A source that is right on one machine passes."""

from pathlib import Path

import pytest
from support.dry_runs import run_command

from esb.testing.plugin_checks.sources import OLDER_CHECKPOINT

pytestmark = pytest.mark.slow

NUMBERS_FROM_ZERO = {"source_id=source_id": "source_id=str(next(vars(self).setdefault('numbers', iter(range(99)))))"}
TAKES_AND_COUNTS = {
    "next_id(source_id or json.dumps(cursor), line)": "str(int(source_id or 0) + 1)",
    "await self._store(accept, message)": "self._path.unlink(); await self._store(accept, message)",
    "read_lines, self._path, cursor": "read_lines, self._path, {}",
    "rereads=lambda options: True,": "",
}


@pytest.mark.parametrize(
    ("changes", "code", "printed"),
    [
        ({}, 0, "a repeat keeps its id"),
        ({"source_id=source_id,": ""}, 0, "a repeat gets a new id"),
        ({"source_id=source_id,": "", "checkpoint=checkpoint,": ""}, 0, "it saves no checkpoint, so"),
        (TAKES_AND_COUNTS, 0, "let rereads return False"),
        (NUMBERS_FROM_ZERO, 1, "of one message to another"),
    ],
)
def test_the_check_says_what_becomes_of_the_ids(
    tmp_path: Path, changes: dict[str, str], code: int, printed: str
) -> None:
    run_command("plugin", "new", "mine", "--kind", "source", "--folder", str(tmp_path))
    path = tmp_path / "mine.py"
    for old, new in changes.items():
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))
    found, output = run_command("plugin", "check", str(path), "--rule", OLDER_CHECKPOINT)
    assert (found, printed in output) == (code, True), output
