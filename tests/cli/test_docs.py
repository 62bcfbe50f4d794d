"""`esb docs` shows the manual in the terminal."""

import re

import pytest
from support.dry_runs import run_command
from support.paths import ROOT

from esb.cli import COMMANDS
from esb.cli.docs import find_text, list_components, list_sections, list_topics
from esb.plugin.registry import load_plugins


def test_without_a_topic_it_lists_every_page_once_beginning_with_getting_started() -> None:
    code, output = run_command("docs")
    names = [line.split()[0] for line in output.splitlines()[1:] if line]
    pages = [page for page in (ROOT / "docs").glob("*/**/*.md") if page.parent.name != "errors"]
    assert (code, names[0]) == (0, "getting-started")
    assert len(set(names)) == len(names) == len(pages), "two pages have the same name"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "heading"),
    [
        ("troubleshooting", "# Troubleshooting"),
        ("Getting started", "# Getting started"),
        ("adapters", "# Adapters"),
        ("sftp", "# SFTP"),
        ("imap", "# E-mail"),
        ("x12", "# EDI"),
        ("e203", "# E203"),
        ("tap", "## Step `tap`"),
        ("map", "# Maps"),
        ("split", "# Split"),
        ("oauth2", "## Login `oauth2`"),
        ("xslt", "# XSLT"),
        ("retry", "## `[retry.NAME]`"),
        ("status", "### esb status"),
        ("held replay", "### esb held replay"),
    ],
)
def test_a_topic_is_a_page_a_component_a_code_a_section_or_a_command(words: str, heading: str) -> None:
    code, output = run_command("docs", *words.split())
    assert (code, output[: len(heading)]) == (0, heading)


@pytest.mark.slow
def test_every_shipped_component_and_every_command_is_a_topic() -> None:
    known = {*list_topics(), *list_components(), *list_sections()}
    wanted = {name for _, name in load_plugins().components} | set(COMMANDS)
    assert wanted - known == set()


@pytest.mark.slow
@pytest.mark.parametrize(("topic", "suggested"), [("trubleshooting", "troubleshooting"), ("sfpt", "sftp")])
def test_a_word_that_no_page_has_ends_with_2_and_names_similar_topics(topic: str, suggested: str) -> None:
    code, output = run_command("docs", topic)
    assert code == 2
    assert re.match(rf'no topic "{topic}", and no page has such a word\. Hint: did you mean [^?]*{suggested}', output)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "topic"),
    [
        ("rclone", "external-programs"),
        ("ssh", "sftp"),
        ("blocking library", "write-a-plugin"),
        ("--search sftp", "sftp"),
    ],
)
def test_other_words_list_the_best_pages_with_a_line_and_a_command(words: str, topic: str) -> None:
    code, output = run_command("docs", *words.split())
    hits = [hit.splitlines() for hit in output.split("\n\n")]
    assert (code, len(hits[0])) == (0, 3)
    assert topic in [hit[-1].removeprefix("  esb docs ").partition("#")[0] for hit in hits]


@pytest.mark.slow
@pytest.mark.parametrize(
    "words", ["disk full", "manual without a network", "esb manual", "max_age", "unknown step E203"]
)
def test_the_command_of_a_hit_shows_its_section(words: str) -> None:
    for title, *_, command in map(str.splitlines, run_command("docs", "--search", words)[1].split("\n\n")):
        code, output = run_command(*command.split()[1:])
        assert (code, output.splitlines()[0].lstrip("# ").replace("`", "")) == (0, title.rpartition(" › ")[2])


def test_a_section_has_its_subsections_and_not_the_next_section() -> None:
    _, output = run_command("docs", "write-a-plugin#the-rules")
    assert re.findall(r"^##+ .*", output, re.MULTILINE)[:2] == ["## The rules", "### For targets"]
    assert (output.count("\n## "), output.splitlines()[-1]) == (0, "The whole page: esb docs write-a-plugin")


def test_too_many_words_are_refused() -> None:
    assert run_command("docs", "word " * 31) == (2, "a search in the manual has at most 30 words\n")


def test_a_command_points_to_the_pages_that_have_its_name_in_theirs() -> None:
    code, output = run_command("docs", "plugin")
    assert code == 0
    assert "esb docs write-a-plugin" in output.splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize("topic", ["E999", "../xyzzy", "/", "*", "(", "#", "日本"])
def test_an_unknown_code_a_path_or_a_pattern_is_no_topic(topic: str) -> None:
    code, output = run_command("docs", topic)
    assert (code, output.startswith(f'no topic "{topic}"')) == (2, True)


def test_a_link_becomes_the_command_that_shows_its_page() -> None:
    _, output = run_command("docs", "getting-started")
    assert "Install esb (esb docs install)" in output
    assert "everyday job (esb docs jobs)" in output
    assert "](" not in output


def test_a_code_is_shown_as_esb_check_explains_it() -> None:
    assert run_command("docs", "E385") == run_command("check", "--explain", "E385")


@pytest.mark.slow
def test_messages_point_to_topics_that_exist_and_not_to_files_of_the_source() -> None:
    """An installed esb has no folder `docs`. Docstrings and comments for developers may name one."""
    files = [ROOT / "routes.toml", *(ROOT / "docs" / "reference" / "errors").glob("*.md")]
    files += [
        path for top in ("esb", "plugins") for end in ("py", "toml", "html") for path in (ROOT / top).rglob(f"*.{end}")
    ]
    texts = {path: path.read_text() for path in files}
    topics = {
        topic
        for text in texts.values()
        for topic in re.findall(r'(?:: |["`(]|see )esb docs ([a-z-]+)(?=["`).\n])', text)
    }
    assert "configuration" in topics
    assert [topic for topic in topics if find_text(topic) is None] == []
    for_users = {
        path: re.sub(r'(?s:""".*?""")|# .*', "", text) if path.suffix == ".py" or "words" in path.name else text
        for path, text in texts.items()
    }
    assert [path for path, text in for_users.items() if re.search(r"docs/[\w/-]+\.md", text)] == []
