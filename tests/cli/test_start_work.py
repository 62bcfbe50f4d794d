"""A start does not repeat its expensive work."""

from pathlib import Path

import pytest

from esb.cli import start_selection
from esb.config.locations import save_last_good
from esb.testing.harness import write_config

CONFIG = """esb = 2
[defaults]
owner = "ops"
[target.erp]
file = "out"
[route.orders]
from = { file = "in" }
to = ["erp"]
"""


def test_a_restart_loads_the_last_configuration_only_if_its_files_differ(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = write_config(tmp_path, CONFIG, {})
    config, _, _ = start_selection.select_config(file, False)
    save_last_good(config)
    loaded: list[Path] = []
    monkeypatch.setattr(start_selection, "load_last_good", loaded.append)
    start_selection.select_config(file, False)
    assert loaded == []
    file.write_text(CONFIG.replace('"out"', '"other"'))
    start_selection.select_config(file, False)
    assert loaded == [file]
