"""`make sbom` writes a CycloneDX list."""

import json
import subprocess
from importlib.metadata import version

import pytest
from support.paths import ROOT


@pytest.mark.slow
def test_the_list_has_esb_and_its_libraries_and_no_path_of_the_machine(tmp_path):
    file = tmp_path / "new" / "esb.cdx.json"
    subprocess.run(["make", "-s", "-o", ".venv/.dev", "sbom", "OF=.venv", f"TO={file}"], cwd=ROOT, check=True)
    document = json.loads(file.read_text())
    assert (document["bomFormat"], document["metadata"]["component"]["name"]) == ("CycloneDX", "esb")
    listed = {item["name"]: item["version"] for item in document["components"]}
    assert all(listed[name] == version(name) for name in ("cryptography", "joserfc", "lxml", "msgspec"))
    assert f"file://{ROOT}" not in file.read_text()
