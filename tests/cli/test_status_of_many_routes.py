"""The status of a large bus fits a screen, and commands name its environment."""

import os
from collections.abc import Iterator

import pytest
from support.command_bus import CommandBus

pytestmark = pytest.mark.slow

CONFIG = 'esb = 2\ndefaults = { owner = "it" }\n' + "".join(
    f'target.t{n} = {{ memory = "t{n}" }}\n'
    f'route.r{n} = {{ from = {{ memory = "r{n}" }}, do = [{{ read = "json" }}], bad = "quarantine", to = ["t{n}"] }}\n'
    for n in range(60)
)


@pytest.fixture(scope="module")
def company(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandBus]:
    bus = CommandBus(tmp_path_factory.mktemp("company"), CONFIG)
    for name in ("prod", "test"):
        (bus.folder / f"routes.{name}.toml").write_text(f'[target.t0]\nmemory = "{name}"\n')
    with bus.running("--env", "prod"):
        yield bus


def show_status(bus: CommandBus, *options: str) -> list[str]:
    """The lines in a terminal of 24 rows."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "isatty", lambda number: True)
        patch.setattr(os, "get_terminal_size", lambda number: os.terminal_size((80, 24)))
        patch.setenv("LINES", "24")
        return bus.call("status", *options).output.splitlines()


def test_the_status_fits_the_screen_and_ends_with_the_problems(company: CommandBus) -> None:
    lines = show_status(company)
    assert lines[0].endswith(", environment prod") and len(lines) < 10
    assert "60 routes: 0 accepted, 0 open" in lines
    company.post("r7", "{")
    problem = "! route.r7 has held messages (quarantined): 1"
    assert [line.split()[0] for line in show_status(company) if "held=1" in line] == ["r7"]
    for n in range(20):
        company.json("pause", "target", f"t{n}", "--reason", "move", "--env", "prod")
    lines = show_status(company)
    assert len(lines) < 24 and problem in lines and "(20 paused)" in lines[-3]
    lines = show_status(company, "--all")
    assert len(lines) > 120 and lines[-2] == problem
    piped = company.call("status")
    assert piped.stdout.splitlines()[1] == problem and "\nt59\t0\t0\t0\t0\t" in piped.stdout
    assert "quarantined=1" in piped.stdout
    assert ("environment" in piped.stdout, "environment prod" in piped.stderr) == (False, True)
    for n in range(30, 60):
        company.post(f"r{n}", "{")
    lines = show_status(company)
    assert len(lines) < 24 and any(line.startswith("! route.") for line in lines)
    assert lines[-2].endswith(" problems; esb status --all lists every route and target")


def test_an_apply_with_another_environment_is_told_the_running_one(company: CommandBus) -> None:
    (company.folder / "routes.prod.toml").write_text('[target.t0]\nmemory = "new"\n')
    assert "! the bus runs with the environment prod" in company.call("plan").stderr
    for words in (["--yes"], ["--yes", "--env", "test"], ["0123456789"]):
        refused = company.call("apply", *words)
        assert (refused.exit_code, refused.stdout) == (1, "")
        assert "S570" in refused.stderr and "use --env prod" in refused.stderr
    outdated = company.call("apply", "0123456789", "--env", "prod")
    assert outdated.exit_code == 1 and "environment prod" in outdated.stderr
    assert company.call("apply", company.json("plan", "--env", "prod")["hash"]).exit_code == 0
