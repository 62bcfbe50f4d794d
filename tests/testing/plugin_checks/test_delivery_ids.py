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
        ("by id", 'f"{delivery.id}_{time.time_ns()}"', BODY, "ok", "the peer gets the same id"),
        ("no", NEW_ID, BODY, "ok", ""),
        ("yes", NEW_ID, BODY, "ok", ""),
    ],
)
@pytest.mark.soak(ci_step=3)
def test_only_a_changing_id_breaks_the_declaration(tmp_path, declared, key, body, verdict, said):
    output = check_repeat(tmp_path, {"by id": declared, "delivery.id": key, BODY: body})
    assert output.startswith(verdict)
    assert said in output


def test_a_target_with_headers_is_tried_with_a_header_for_its_id(tmp_path):
    changes = {
        'are inherited."""': 'are inherited."""\n    headers: dict[str, str] = {}',
        "yield MineTarget(pool)": "MineTarget.header = context.id_header\n        yield MineTarget(pool)",
        "delivery.id": '(delivery.id if self.header else "none")',
        BODY: BODY_WITH_TIME,
    }
    assert "the peer gets the same id" in check_repeat(tmp_path, changes)


def check_repeat(folder, changes):
    """Returns the result of the rule for repeats, for the scaffold of a target with these changes."""
    text = render_plugin("target", "mine")["mine.py"].replace("import esb", "import esb, time, uuid")
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    (folder / "mine.py").write_text(text)
    _, output = run_command("plugin", "check", str(folder / "mine.py"), "--rule", "a repeat")
    return output
