"""`esb check` names each file that would first be opened at a connection, and is missing."""

import pytest
from support.dry_runs import run_command
from support.small_configs import HEAD

ROUTE = '[target.out]\nmemory = "out"\n[route.a]\nfrom = { memory = "in" }\nto = ["out"]\n'
REGISTRY = 'registry = "https://127.0.0.1:9", tls = { ca = "x.pem" }'


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        ROUTE.replace('memory = "out"', 'http = "PUT https://h/a"\ncert = "x.pem"\nkey = "x.pem"'),
        ROUTE.replace('memory = "out"', 'mllp = "h:1"\ntls = { ca = "x.pem" }'),
        ROUTE.replace('memory = "out"', 'read_file = "x.pem"\nname = "a"'),
        ROUTE + f'do = [{{ read = "avro", {REGISTRY} }}]\n',
        ROUTE + '[listener.a]\nbind = "127.0.0.1:1"\ntls = { cert = "x.pem", key = "x.pem" }\n',
        ROUTE + '[auth.a]\nldap = "ldaps://h"\nbase = "dc=a"\ndomain = "a"\nca = "x.pem"\n',
    ],
)
def test_a_missing_file_is_named_until_it_is_there(tmp_path, text):
    (tmp_path / "routes.toml").write_text(HEAD + text)
    assert "W511" in (output := run_command("check", str(tmp_path / "routes.toml"))[1]), output
    (tmp_path / "x.pem").touch()
    assert "W511" not in run_command("check", str(tmp_path / "routes.toml"))[1]
