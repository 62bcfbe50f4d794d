"""An error in JSON names its cause, and the end mark of old programs is no error."""

import pytest
from support.open_codecs import json_codec

from esb import DecodeError

CAUSES = {
    "// export\n[1]": "no comments",
    '[{"id": 1 /* new */}]': "no comments",
    "[1, # one\n2]": "no comments",
    "[1] // end": "no comments",
    '[{"id": 1,}]': "comma after the last item",
    "[1,\n]": "comma after the last item",
    "": "is empty",
    " \n": "is empty",
    "[{'id': 1}]": "double quotes",
    "[{“id”: 1}]": "double quotes",
    "[True]": "Write true, false or null",
    "<html>": "XML or HTML",
}


@pytest.mark.parametrize("text", CAUSES)
def test_the_error_names_the_cause_with_and_without_a_split(text: str) -> None:
    with pytest.raises(DecodeError, match=CAUSES[text]):
        json_codec().decode(text.encode())
    with pytest.raises(DecodeError, match=CAUSES[text]):
        raise next(part.error for part in json_codec().parts([text.encode()], "") if hasattr(part, "error"))


@pytest.mark.parametrize("end", [b"\x1a", b"\r\n\x1a", b"\x1a\r\n"])
def test_ctrl_z_at_the_end_is_not_part_of_the_document(end: bytes) -> None:
    body = b'[{"id":1}]' + end
    assert json_codec().decode(body).tree == [part.tree for part in json_codec().parts([body], "")] == [{"id": 1}]
    assert json_codec(many=True).decode(body).tree == {"rows": [[{"id": 1}]]}


def test_ctrl_z_within_a_document_is_refused() -> None:
    with pytest.raises(DecodeError):
        json_codec().decode(b"[1]\x1a[2]")
