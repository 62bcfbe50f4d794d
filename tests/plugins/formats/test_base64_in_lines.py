"""Base64 that is broken into lines is read wherever a text becomes bytes."""

from esb_plugins.adapters.sql.columns import _binary
from esb_plugins.formats.form.writer import _from_base64


def test_a_binary_column_and_a_file_of_a_form_take_base64_in_lines() -> None:
    assert [read("\n  JVBE\r\n  Ri0=\n") for read in (_binary, _from_base64)] == [b"%PDF-"] * 2
