"""The check tries `idempotent="by id"`, and passes each right way to send an id."""

import pytest
from support.dry_runs import run_command

from esb.cli.plugin_templates import render_plugin

pytestmark = pytest.mark.slow

BODY = "await delivery.body()"
BODY_WITH_TIME = f'{BODY} + b" %d" % time.time_ns()'
NEW_ID = "str(uuid.uuid4())"


@pytest.mark.parametrize(
    ("declared", "key", "body", "verdict", "said"),
    [
        ("by id", NEW_ID, BODY, "BROKEN", "it never reads the id"),
        ("by id", 'f"{delivery.id}-{delivery.attempt}"', BODY, "BROKEN", "-1' became"),
        ("by id", "delivery.id", BODY_WITH_TIME, "ok", "the peer gets the same id"),
        ("by id", "uuid.uuid5(uuid.NAMESPACE_URL, delivery.id).hex", BODY_WITH_TIME, "ok", "not confirmed"),
        ("by id", "delivery.message_id", BODY_WITH_TIME, "ok", "not confirmed"),
        ("by id", "delivery.content.hex()", BODY, "ok", "the body must have one"),
        ("no", NEW_ID, BODY, "ok", ""),
        ("yes", NEW_ID, BODY, "ok", ""),
    ],
)
@pytest.mark.soak(ci_step=3)
def test_only_a_changing_id_breaks_the_declaration(tmp_path, declared, key, body, verdict, said):
    text = render_plugin("target", "mine")["mine.py"]
    changes = {"import esb": "import esb, time, uuid", "by id": declared, "delivery.id": key, BODY: body}
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    (tmp_path / "mine.py").write_text(text)
    _, output = run_command("plugin", "check", str(tmp_path / "mine.py"), "--rule", "a repeat")
    assert output.startswith(verdict)
    assert said in output
