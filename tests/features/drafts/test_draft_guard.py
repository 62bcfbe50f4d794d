"""A draft names no programs, code or foreign files, unless the file on disk allows it."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from esb import hook
from esb.errors import ConfigError
from esb.features.drafts.text.guard import guard_draft
from esb.plugin.registry import Registry, load_plugins

DISK = 'esb = 2\ninclude = ["parts/*.toml"]\n[bus]\nplugins = "own"\n'
REGISTRY = load_plugins()
TARGET = "[target.t]\n"
PROGRAM = TARGET + 'run = ["bin/send", "{var.mode}"]\n'


def route(step: str = "", source: str = 'memory = "m"') -> str:
    return f"[route.r]\nfrom = {{ {source} }}\ndo = [{step}]\nto = []\n"


def refusal(folder: Path, draft: str, disk: str = "", registry: Registry = REGISTRY, **others: str) -> str:
    file = folder / "routes.toml"
    file.write_text(DISK + disk)
    try:
        guard_draft(file, registry, {file.name: DISK + disk, **others}, {file.name: DISK + draft, **others})
    except ConfigError as error:
        assert {item.code for item in error.problems} == {"C951"}
        return str(error)
    return ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "word"),
    [
        (PROGRAM, "programs"),
        (
            route() + 'cases = { table = "a.csv", on = "1", otherwise = { do = [{ run = ["x"] }], to = [] } }',
            "programs",
        ),
        (route('{ cases = [{ when = "true", do = [{ run = ["x"] }] }] }'), "programs"),
        ('[steps.s]\ndo = [{ python = "a:b" }]', "python"),
        (
            '[template.p]\nparams.k = {}\nroute = { do = [{ "${k}" = "a:b" }] }\n[route.r]\ntemplate = "p"\nwith.k = "python"',
            "python",
        ),
        (TARGET + 'sql = "sqlite:a.db"\nstatement = "VACUUM INTO \'b\'"', "programs"),
        ('[secrets]\na = "env:A"', "secrets"),
        (TARGET + 'file = "link/x"', "../other"),
        (TARGET + 'connection = "c"\n[connection.c]\nrun = ["x"]', "programs"),
        (TARGET + 'connection = "c"\npath = "link/x"\n[connection.c]\nfile = "."', "../other"),
        (TARGET + 'like = "a"\nca = "../other/a"\n[target.a]\nhttp = "POST https://127.0.0.1/"', "../other"),
        ('[lookup.l]\nsql = "SELECT 1"\nconnection = "c"\n[connection.c]\nsql = "sqlite:///../other/a"', "../other"),
        (TARGET + 'sql = "sqlite:../other/a.db"\ntable = "a"', "../other"),
        (TARGET + 'http = "POST https://127.0.0.1/"\nca = "../other/a"', "../other"),
        (TARGET + 'mllp = "127.0.0.1:1"\ntls.ca = "../other/a"', "../other"),
        (route(source='file = "in", done = "../../other"'), "../other"),
        (route('{ read = "fixed", layout = "link/a" }'), "../other"),
        ('[lookup.l]\nsql = "SELECT 1"\nurl = "sqlite:../other/a"', "../other"),
        ('[lookup.l]\nsql = "SELECT 1"\nurl = "sqlite:///../other/a"', "../other"),
        ('[lookup.l]\nsql = "SELECT 1"\nurl = "postgresql://a@127.0.0.1/a"\ntls.key = "../other/a"', "../other"),
        ('[auth.a]\napi-key = "file:../other/a"', "../other"),
        ('[[probe]]\ngiven.file = "../other/a"', "../other"),
    ],
)
def test_only_the_file_on_disk_allows_it(tmp_path: Path, text: str, word: str) -> None:
    folder, allow = tmp_path / "bus", f'drafts_allow = ["{word}"]\n'
    folder.mkdir()
    (folder / "link").symlink_to(tmp_path / "other")
    assert "drafts_allow" in refusal(folder, text)
    assert "cannot change drafts_allow" in refusal(folder, allow + text)
    assert refusal(folder, allow + text, allow) == ""
    assert refusal(folder, text + "\n# edited", text) == ""


@pytest.mark.parametrize("name", [".", "own", "parts", "lookups", "var/last-good", ".git/hooks", "bin", "lib/json"])
def test_no_file_is_written_where_code_or_configuration_is(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path / "lib")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/send").touch()
    assert "cannot change files" in refusal(tmp_path, f'{PROGRAM}[target.u]\nfile = "{name}"', PROGRAM)
    assert refusal(tmp_path, f'{PROGRAM}[target.u]\nfile = "out"', PROGRAM) == ""


@pytest.mark.parametrize("name", ["routes.toml", "var/esb.db", "token", ".env"])
def test_a_text_template_shows_no_secrets(tmp_path: Path, name: str) -> None:
    disk = '[secrets]\na = "file:token"\n'
    assert "cannot read" in refusal(tmp_path, disk + route(f'{{ template = "text", file = "{name}" }}'), disk)


def test_a_variable_does_not_change_a_program(tmp_path: Path) -> None:
    assert "program" in refusal(tmp_path, PROGRAM + '[var]\nmode = "b"', PROGRAM + '[var]\nmode = "a"')


def test_an_environment_covers_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ESB_ENV", "test")
    out = TARGET + 'file = "out"'
    assert "cannot change files" in refusal(tmp_path, TARGET + 'file = "own"', out, **{"routes.test.toml": out})


def test_includes_are_fixed_and_their_paths_count_from_their_folder(tmp_path: Path) -> None:
    file, disk = tmp_path / "routes.toml", {"routes.toml": DISK, "../a.toml": ""}
    with pytest.raises(ConfigError, match="cannot change include"):
        guard_draft(file, REGISTRY, disk, {**disk, file.name: DISK.replace("parts", "out")})
    with pytest.raises(ConfigError, match=r"a\.toml:2:8 .* outside"):
        guard_draft(file, REGISTRY, disk, {**disk, "../a.toml": TARGET + 'file = "out"'})


def test_the_declaration_counts_and_not_the_name(tmp_path: Path) -> None:
    copy = replace(REGISTRY.components["target", "file"], name="shelf", trusted=False)
    declared, silent = (Registry(components={("target", "shelf"): item}) for item in (copy, replace(copy, reach=None)))
    assert refusal(tmp_path, TARGET + 'shelf = "out"', registry=declared) == ""
    assert "outside" in refusal(tmp_path, TARGET + 'shelf = "../out"', registry=declared)
    assert "declares no reach" in refusal(tmp_path, TARGET + 'shelf = "out"', registry=silent)


def test_a_trusted_plugin_must_declare_its_reach_too(tmp_path: Path) -> None:
    class Shelf:
        @hook
        def esb_targets(self) -> list[object]:
            return [replace(REGISTRY.components["target", "file"], name="shelf", reach=None, trusted=True)]

    assert "declares no reach" in refusal(tmp_path, TARGET + 'shelf = "/out"', registry=load_plugins(extra=[Shelf()]))


def test_shipped_components_declare_their_files() -> None:
    for key, item in REGISTRY.components.items():
        has_files = {"ca", "cert", "file", "device", "layout", "schema", "trust"} & {*item.options.__struct_fields__}
        assert item.reach is not None or (item.trusted and not has_files), key
