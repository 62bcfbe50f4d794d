"""Files are read when they are complete, and every file that is not read is named."""

import errno
from pathlib import Path

import pytest
from esb_plugins.file_kit import file_names, source_rules
from support.dry_runs import HEAD, run_command
from support.file_bus import file_bus
from support.waiting import until

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{source.name}"
exists = "number"
[route.files]
from = { file = "drop", settled = "50ms", every = "20ms", done = "drop/done", bad = "drop/bad" }
to = ["out"]
"""


@pytest.mark.parametrize(
    "name", ["a.csv.filepart", "a.partial", "a.crdownload", "a.upload", "a.csv~", "A.TMP", "a.part", "~$a.xlsx"]
)
def test_an_incomplete_upload_is_not_read(name: str) -> None:
    assert not file_names.matches(name, "*")
    assert file_names.matches("a.csv", "*")


def test_a_pattern_can_name_an_ending_of_uploads() -> None:
    assert file_names.matches("a.upload", "*.upload")
    assert not file_names.matches("a.tmp", "*.tmp")


@pytest.mark.slow
async def test_status_names_an_incomplete_file_until_somebody_moves_it(tmp_path: Path) -> None:
    bad, done = tmp_path / "drop/bad", tmp_path / "drop/done"
    async with file_bus(tmp_path, CONFIG) as bus:
        with (tmp_path / "drop/slow.txt").open("w") as file:
            file.write("half")
            file.flush()
            await until((done / "slow.txt").exists)
            file.write(" whole")
        healths = bus.services.healths
        await until(lambda: healths["route.files"].state == "degraded")
        assert "slow.txt in bad: it was still being written" in healths["route.files"].reason
    async with file_bus(tmp_path, CONFIG) as bus:
        healths = bus.services.healths
        await until(lambda: "route.files" in healths and healths["route.files"].state == "degraded")
        (bad / "slow.txt").rename(tmp_path / "drop/again.txt")
        await until(lambda: healths["route.files"].state == "up")
        await until((done / "again.txt").exists)


@pytest.mark.parametrize(
    ("write", "encoding"),
    [
        ('write = "csv", header = false, columns = ["id", "name"], encoding = "utf-8-sig"', "utf-8-sig"),
        ('write = "csv", header = false, columns = ["id", "name"], encoding = "utf-16"', "utf-16"),
        ('write = "csv", header = false, columns = ["id", "name"], encoding = "utf-16-le"', "utf-16-le"),
        ('write = "csv", header = false, columns = ["id", "name"], encoding = "utf-32"', "utf-32"),
        ('write = "json", encoding = "utf-16"', "utf-16"),
        ('write = "json", encoding = "utf-8-sig"', "utf-8-sig"),
    ],
)
@pytest.mark.slow
async def test_a_file_of_appended_lines_has_one_byte_order_mark(tmp_path: Path, write: str, encoding: str) -> None:
    route = f"""name = "all.txt"
append = true
[route.files]
from = {{ file = "drop", settled = "50ms", every = "20ms" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ {write} }}]
to = ["out"]
"""
    async with file_bus(tmp_path, HEAD + route):
        (tmp_path / "drop/a.csv").write_text("id,name\n1,Åsa\n2,Ben\n3,Zoë\n")
        out = tmp_path / "out/all.txt"
        await until(lambda: out.exists() and out.read_bytes().decode(encoding).count("\n") == 3)
    text = out.read_bytes().decode(encoding)
    assert "\ufeff" not in text
    assert [line[:1] for line in text.splitlines()] == (["1", "2", "3"] if "csv" in write else ["{"] * 3)


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", ", recursive = true", ', trigger = "NAME.ok"'])
async def test_one_file_that_cannot_be_moved_holds_up_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, more: str
) -> None:
    """As in a shared folder where one file belongs to another user."""
    rename, is_refusing = Path.rename, True

    def refuse(path: Path, target: Path) -> Path:
        if is_refusing and path.name == "b.txt":
            raise PermissionError(errno.EPERM, "Operation not permitted")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", refuse)
    async with file_bus(tmp_path, CONFIG.replace('done"', f'done"{more}', 1)) as bus:
        for name in ("a", "b", "c"):
            (tmp_path / f"drop/{name}.txt").write_text(name)
            if "NAME" in more:
                (tmp_path / f"drop/{name}.txt.ok").touch()
        await until(lambda: {path.name for path in (tmp_path / "out").glob("*")} == {"a.txt", "c.txt"})
        healths = bus.services.healths
        await until(lambda: "b.txt cannot be moved into work: Operation not" in healths["route.files"].reason)
        assert healths["route.files"].state == "degraded"
        is_refusing = False
        await until((tmp_path / "out/b.txt").exists)
        await until(lambda: healths["route.files"].state == "up")


@pytest.mark.slow
async def test_one_subfolder_that_cannot_be_written_holds_up_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mkdir = Path.mkdir

    def refuse(path: Path, *given: object, **more: object) -> None:
        if path == tmp_path / "drop/b/work":
            raise PermissionError(errno.EACCES, "Permission denied")
        mkdir(path, *given, **more)  # type: ignore[arg-type]

    monkeypatch.setattr(Path, "mkdir", refuse)
    for name in ("a", "b", "c"):
        (tmp_path / "drop" / name).mkdir(parents=True)
        (tmp_path / "drop" / name / f"{name}.txt").write_text(name)
    async with file_bus(tmp_path, CONFIG.replace('done"', 'done", recursive = true', 1)) as bus:
        await until(lambda: {path.name for path in (tmp_path / "out").glob("*")} == {"a.txt", "c.txt"})
        await until(lambda: "b/b.txt cannot be moved" in bus.services.healths["route.files"].reason)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("match", "name"),
    [
        ('"*.csv"', "ORDERS.CSV"),
        ('["*.csv", "*.txt"]', "a.txt"),
        ('"Auszüge*.txt"', "Auszu\u0308ge 1.txt"),
        ('"*.dat", trigger = "STEM.ok"', "orders.dat"),
        ('"*.dat", trigger = "STEM.ok"', "ORDERS.DAT"),
    ],
)
async def test_a_file_is_read_whatever_its_capitals_and_its_unicode_form(tmp_path: Path, match: str, name: str) -> None:
    async with file_bus(tmp_path, CONFIG.replace('done"', f'done", match = {match}', 1)):
        (tmp_path / "drop" / name).write_text("x")
        if "trigger" in match:
            (tmp_path / "drop" / ("orders.ok" if name.islower() else "ORDERS.OK")).touch()
        await until((tmp_path / "drop/done" / name).exists)


TWO_ROUTES = (
    CONFIG.replace('done"', 'done", match = "*.csv"', 1)
    + """[route.capitals]
from = { file = "drop", match = "*.CSV", settled = "50ms", every = "20ms", done = "drop/upper" }
to = ["out"]
"""
)


@pytest.mark.slow
@pytest.mark.parametrize("place", ["B.CSV", f"work/{'0' * 32}.B.CSV"], ids=["new", "claimed"])
async def test_a_file_in_capitals_waits_for_its_own_route(tmp_path: Path, place: str) -> None:
    (tmp_path / "drop/work").mkdir(parents=True)
    (tmp_path / "drop" / place).write_text("b")
    async with file_bus(tmp_path, TWO_ROUTES + 'paused = "not now"\n') as bus:
        (tmp_path / "drop/c.csv").write_text("c")
        await until((tmp_path / "drop/done/c.csv").exists)
        assert (tmp_path / "drop" / place).exists()
        await bus.pauses.resume("route", "capitals")
        await until((tmp_path / "drop/upper/B.CSV").exists)


async def test_capitals_can_separate_two_routes(tmp_path: Path) -> None:
    async with file_bus(tmp_path, TWO_ROUTES):
        for name in ("a.csv", "B.CSV", "c.csv", "D.CSV"):
            (tmp_path / "drop" / name).write_text(name)
        await until(lambda: len(list((tmp_path / "out").glob("[!.]*"))) == 4)
        await until(lambda: {path.name for path in (tmp_path / "drop/upper").glob("*")} == {"B.CSV", "D.CSV"})


@pytest.mark.slow
@pytest.mark.parametrize(
    "source",
    [
        *(f"match = {text}" for text in ("''", "'*.csv '", "'*.csv,*.txt'", "'*.csv|*.txt'", "'a.csv, b.csv'", "[]")),
        *(f"match = '{text}'" for text in ("*.{csv,txt}", "a-{today}.csv", "sub/*.csv", r".*\.csv", "*.tmp", "^a.*$")),
        *(f"trigger = '{text}'" for text in ("*.ok", "STEM", "")),
    ],
)
def test_a_pattern_that_matches_no_file_is_refused(tmp_path: Path, source: str) -> None:
    route = f'[route.a]\nfrom = {{ file = "in", {source} }}\nto = ["out"]\n'
    (tmp_path / "routes.toml").write_text(HEAD + route)
    code, output = run_command("check", "-f", str(tmp_path / "routes.toml"))
    assert (code, "E120" in output, ":9:" in output) == (2, True, True), output


@pytest.mark.parametrize("pattern", ["Smith, John*.pdf", "{*}.xml", "a;b.txt", "*.csv", "[A-Z]*", "*"])
def test_unusual_names_are_allowed(pattern: str) -> None:
    file_names.check_pattern(pattern)


async def test_old_files_that_no_route_reads_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_rules, "UNREAD_AFTER_S", 0.1)
    monkeypatch.setattr("esb_plugins.adapters.file.source.SEARCH_INTERVAL_S", 0.0)
    options = 'done", match = "*.csv", trigger = "NAME.ok"'
    async with file_bus(tmp_path, CONFIG.replace('done"', options, 1)) as bus:
        healths = bus.services.healths
        for name, reason in (
            ("a.xml", "a.xml is not read: no route reads"),
            ("a.csv", "a.csv is not read: it waits for its marker file a.csv.ok"),
            ("b.csv.ok", "b.csv.ok is not read: it is a marker file"),
        ):
            (tmp_path / "drop" / name).write_text("x")
            await until(lambda reason=reason: reason in str(healths))
            (tmp_path / "drop" / name).unlink()
            await until(lambda: healths["route.files"].state == "up")


async def test_returned_rows_that_keep_their_name_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb_plugins.adapters.file.source.SEARCH_INTERVAL_S", 0.0)
    async with file_bus(tmp_path, CONFIG) as bus:
        (tmp_path / "drop" / "a.bad.csv").write_text("x")
        await until(lambda: "a.bad.csv is not read: its name ends in .bad.csv" in str(bus.services.healths))
