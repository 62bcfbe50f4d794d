"""Bodies are read through `BodyFile`, which decrypts them. Code that opened their files itself would pass on the
encrypted bytes, or miss a file that is being converted."""

import re

from support.source_rules import Source, apply_rule, list_sources

_FOLDER = re.compile(r"""/ ["']bodies["']|Path, \w+, "bodies"|BODIES_FOLDER|bodies\.folder|body_file\.folder""")
MAY_NAME_THE_FOLDER = {
    "esb/admin/store_access.py",
    "esb/features/erasure/store/full_search.py",
    "esb/features/workers/backup.py",
    "esb/features/workers/message_forwarding.py",
    "esb/engine/store/opening.py",
    "esb/engine/store/startup.py",
    "esb/admin/store/backup.py",
    "esb/engine/store/sqlite/body_file.py",
    "esb/testing/recordings/capture.py",
}
"""They lock or move the folder, or hand it to `BodyFile` and `BodyFiles`."""


def find_folder(source: Source) -> list[str]:
    return _FOLDER.findall(source.text)


def test_only_the_store_knows_where_the_files_of_bodies_are() -> None:
    naming = set(apply_rule(find_folder, list_sources()))
    assert "esb/engine/store/sqlite/body_file.py" in naming
    assert naming - MAY_NAME_THE_FOLDER == set()
