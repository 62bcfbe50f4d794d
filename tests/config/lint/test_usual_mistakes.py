"""`esb check` says what to do about the mistakes that users of other products make."""

import pytest
from click.testing import CliRunner

from esb.cli import esb

MAIL = 'smtp = "smtp://127.0.0.1"\nfrom = "a@example.org"\nto = "b@example.org"\nsubject = "x"\n'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "output"),
    [
        ('mllp = "jo:hunter2@127.0.0.1:2575"', "an address takes no login"),
        ('tcp = "tcp://jo:hunter2@127.0.0.1:9100"', "an address takes no login"),
        ('mllp = "127.0.0.1:2575"\ntls = true', "write tls = {}"),
        ('sql = "sqlite:///a.db"\nquery = "DELETE FROM a"', 'did you mean "statement"?'),
        ('sql = "postgresql://127.0.0.1/a"\ntable = "a"\nuser = "jo"', "USER@HOST"),
        ('sftp = "sftp://127.0.0.1/a"\nusername = "jo"', "USER@HOST"),
        (f'{MAIL}body = "x"', 'did you mean "text"?'),
        (f'{MAIL}username = "jo"', 'did you mean "user"?'),
    ],
    ids=["mllp-login", "tcp-login", "tls", "query", "sql-user", "sftp-user", "mail-body", "mail-user"],
)
def test_the_hint_leads_to_the_right_option(tmp_path, target, output):
    file = tmp_path / "routes.toml"
    route = '[route.a]\nfrom = { http = "POST /a" }\nto = ["b"]'
    file.write_text(f'esb = 2\n[defaults]\nowner = "tests@example.org"\n{route}\n[target.b]\n{target}\n')
    result = CliRunner().invoke(esb, ["check", "-f", str(file)])
    assert result.exit_code != 0
    assert output in result.output
    assert "hunter2" not in result.output
