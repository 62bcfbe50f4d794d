"""`esb docs` shows the manual in the terminal."""

from __future__ import annotations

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
        ("parked", "## Dead letters, parked"),
        ("status", "### esb status"),
        ("dead replay", "### esb dead replay"),
    ],
)
def test_a_topic_is_a_page_a_component_a_code_a_section_or_a_command(words: str, heading: str) -> None:
    code, output = run_command("docs", *words.split())
    assert (code, output[: len(heading)]) == (0, heading)


def test_every_shipped_component_and_every_command_is_a_topic() -> None:
    known = {*list_topics(), *list_components(), *list_sections()}
    wanted = {name for _, name in load_plugins().components} | set(COMMANDS)
    assert wanted - known == set()


@pytest.mark.parametrize(
    ("topic", "suggested"),
    [
        ("trubleshooting", "troubleshooting"),
        ("rclone", "external-programs"),
        ("sfpt", "sftp"),
        ("dead letter", "replay"),
    ],
)
def test_an_unknown_topic_ends_with_2_and_names_similar_ones(topic: str, suggested: str) -> None:
    code, output = run_command("docs", topic)
    assert code == 2
    assert re.match(rf'no topic "{topic}"; did you mean [^?]*{suggested}', output)


@pytest.mark.parametrize(("word", "topic"), [("SQLite", "sql"), ("ssh", "sftp"), ("blocking", "write-a-plugin")])
def test_a_word_that_is_no_topic_lists_the_pages_that_mention_it(word: str, topic: str) -> None:
    code, output = run_command("docs", word)
    first, *pages = output.splitlines()
    assert (code, "split" in first) == (2, False)
    assert topic in [line.split()[0] for line in pages]


def test_a_command_points_to_the_pages_that_have_its_name_in_theirs() -> None:
    code, output = run_command("docs", "plugin")
    assert code == 0
    assert "esb docs write-a-plugin" in output.splitlines()[-1]


@pytest.mark.parametrize("topic", ["E999", "../README", "/etc", "*", "("])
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
