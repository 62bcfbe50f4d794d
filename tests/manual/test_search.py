"""The search in the manual answers everyday questions, and finds exact names."""

import re
import tomllib
from pathlib import Path

import pytest
from support.paths import ROOT
from support.questions import (
    EVERYDAY_QUESTIONS,
    FIRST_DAY_QUESTIONS,
    NEWCOMER_QUESTIONS,
    OTHER_QUESTIONS,
    SECOND_WEEK_QUESTIONS,
)
from support.small_configs import registry

from esb.cli import COMMANDS
from esb.cli.docs import find_text
from esb.expressions import Environment
from esb.manual.index import GLOSSARY, KEYWORDS, build_index, read_synonyms
from esb.manual.search import search_manual
from esb.manual.sections import plain_text, split_sections
from esb.manual.stems import join_stems


def find(words: str, manual: Path = ROOT / "docs") -> list[str]:
    return [f"{hit.entry.path}#{hit.entry.anchor}" for hit in search_manual(build_index(manual), words, max_hits=5)]


def write_manual(folder: Path, pages: dict[str, str]) -> Path:
    for name, text in pages.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.mark.slow
@pytest.mark.parametrize(
    ("questions", "first", "least"),
    [
        (EVERYDAY_QUESTIONS, 3, 12),
        (OTHER_QUESTIONS, 3, 27),
        (NEWCOMER_QUESTIONS, 2, 94),
        (FIRST_DAY_QUESTIONS, 1, 28),
        (SECOND_WEEK_QUESTIONS, 2, 29),
    ],
)
def test_one_of_the_first_hits_answers_a_question(questions: dict[str, str], first: int, least: int) -> None:
    hits = {question: find(question)[:first] for question in questions}
    missed = {key: hits[key] for key in hits if not any(re.search(questions[key], hit) for hit in hits[key])}
    assert len(questions) - len(missed) >= least, missed


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "place", "line"),
    [
        ("padLeft", "functions.md#strings", "padLeft(7"),
        ("PADLEFT()", "functions.md#strings", "padLeft(7"),
        ("regex.replace", "functions.md#patterns", "regex.replace("),
        ("titleCase", "functions.md#strings", "titleCase()"),
        ("pause_after", "#retryname-permanent", "pause_after · "),
        ("[bus.outbox]", "#busoutbox", ""),
        ("esb held release", "commands.md#esb-held-release", ""),
        ("e203", "errors/E203.md", ""),
        ("routes.toml:3:28 E203 no step named x", "errors/E203.md", "There is no"),
        ("what does pause_after do", "#retryname-permanent", "pause_after · "),
        ("--fail-under", "commands.md#esb-test", "--fail-under · "),
        ("to", "route-keys.md", "to · "),
        ("ClientPool", "#clientpool", ""),
    ],
)
def test_an_exact_name_finds_its_definition_first(name: str, place: str, line: str) -> None:
    assert place in find(name)[0]
    assert line in search_manual(build_index(ROOT / "docs"), name, max_hits=1)[0].line


@pytest.mark.slow
def test_questions_of_other_products_find_their_page_first() -> None:
    assert find("a fallback for a failed call")[0] == "tasks/patterns/content-enricher.md#a-fallback-for-a-failed-call"
    assert find("an endpoint from a table")[0] == "tasks/partners.md#trade-with-partners"
    assert find("dynamic send port")[0] == "tasks/partners.md#trade-with-partners"
    assert find("compare two data sets")[0].startswith("tasks/jobs/compare-two-data-sets.md")


def test_every_key_function_command_and_code_is_a_name() -> None:
    names = {name for entry in build_index(ROOT / "docs").entries for name in entry.names}
    codes = {page.stem for page in (ROOT / "docs" / "reference" / "errors").glob("*.md")}
    words = (ROOT / "esb" / "config" / "tools" / "words.toml").read_text()
    keys = re.findall(r"^(\w+) = \{ about", words, re.MULTILINE)
    assert len(keys) > 500
    assert {
        name.lower() for name in (*keys, *Environment(registry().functions).functions, *COMMANDS, *codes)
    } - names == set()


def test_tasks_come_before_the_reference_and_error_codes_and_upgrade_notes_come_last(tmp_path: Path) -> None:
    text = "# Page\n\n## {}\n\nA quorum decides.\n"
    pages = dict.fromkeys(("reference/errors/E100.md", "reference/a.md", "tasks/z.md"), text.format("One"))
    hits = find("quorum", write_manual(tmp_path, pages | {"tasks/upgrade.md": text.format("Databases")}))
    assert hits[:2] == ["tasks/z.md#one", "reference/a.md#one"]
    assert len(hits) == 4


@pytest.mark.parametrize(
    ("topic", "pages"),
    [
        ("backup-and-upgrade", {"tasks/backup-and-restore.md", "tasks/upgrade.md"}),
        ("backup-and-upgrade#restore", {"tasks/backup-and-restore.md"}),
        ("backup-and-upgrade#from-03-to-04", {"tasks/upgrade.md"}),
    ],
)
def test_a_topic_of_an_earlier_release_finds_the_pages_that_have_its_text(topic: str, pages: set[str]) -> None:
    """`esb docs` searches for a name that is no topic."""
    assert {hit.partition("#")[0] for hit in find(topic)[: len(pages)]} == pages


def test_any_word_its_beginning_or_a_usual_word_of_the_glossary_finds_a_page(tmp_path: Path) -> None:
    glossary = (
        "# Glossary\n\n| our word | usual word |\n| --- | --- |\n| [dead letter](a.md) (`dead`) | error queue, DLQ |\n"
    )
    manual = write_manual(tmp_path, {GLOSSARY: glossary, "tasks/a.md": "# A\n\n## B\n\nRelease dead letters.\n"})
    for words in ("releasing xyzzy", "lett", "dlq", "Error queues"):
        assert "tasks/a.md#b" in find(words, manual), words
    assert "tasks/a.md#b" not in find("error", manual)
    assert find("the of", manual) == []


def test_a_keyword_finds_a_section_whose_text_lacks_it(tmp_path: Path) -> None:
    page = "# SQL\n\n## By a growing column\n\nesb remembers the position.\n"
    manual = write_manual(tmp_path, {"reference/adapters/sql.md": page, "tasks/a.md": page})
    assert find("watermarks", manual) == ["reference/adapters/sql.md#by-a-growing-column"]


def test_a_heading_with_exactly_the_typed_words_comes_before_a_longer_heading(tmp_path: Path) -> None:
    pages = {"tasks/a.md": "# A\n\n## Send mail alerts\n", "reference/b.md": "# B\n\n## Send mail\n"}
    assert find("send an email", write_manual(tmp_path, pages))[0] == "reference/b.md#send-mail"


def test_all_keywords_belong_to_a_section() -> None:
    """A renamed heading needs its new anchor in keywords.toml."""
    entries = build_index(ROOT / "docs").entries
    sections = {(entry.path, "top" if entry.begins_page else entry.anchor) for entry in entries}
    keywords = tomllib.loads(KEYWORDS.read_text())
    assert {(path, anchor) for path in keywords for anchor in keywords[path]} - sections == set()


def test_the_glossary_has_the_words_of_people_from_other_products() -> None:
    synonyms = read_synonyms((ROOT / "docs" / GLOSSARY).read_text())
    for usual, ours in {"destination": "target", "DataWeave": "map", "daemon": "service", "skip": "keep"}.items():
        assert join_stems(ours).strip() in synonyms[join_stems(usual).strip()]


@pytest.mark.parametrize(
    "forms",
    [
        "map maps mapping mapped",
        "retry retries retried retrying",
        "configure configured configuration",
        "deliver delivery deliveries delivered",
        "valid validate validation",
        "ACK acknowledge acknowledgements acknowledgment",
        "keep kept keeps",
        "mail e-mail email E-Mails",
        "process processes processing",
        "RabbitMQ rabbitmq",
    ],
)
def test_the_forms_of_a_word_have_one_stem(forms: str) -> None:
    assert len(set(join_stems(forms).split())) == 1


def test_different_words_keep_different_stems() -> None:
    words = "http https not note time timer str string sign signature"
    assert len(set(join_stems(words).split())) == len(words.split())


def test_the_text_of_a_section_has_no_markup_and_a_comment_in_code_is_no_heading() -> None:
    page = "# T\n\nSee [the `[bus]`](a.md#b)\nand **this**.\n\n```sh\n# one\ntwo\n```\n\n| k | v |\n| --- | --- |\n| `a\\|b` | c |\n"
    (section,) = split_sections(page)
    assert plain_text(section.markdown).splitlines() == ["See the [bus] and this.", "# one", "two", "a|b · c"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("call an API and use the response", "call-an-api.md"),
        ("stop one channel", "troubleshooting.md#stop-one"),
        ("name the output file after the input file", "files.md#name-the"),
        ("who changed this", "audit.md#who-changed"),
        ("file still being written", "files.md#files-that-are-still"),
        ("rotate database password", "passwords.md#change"),
        ("alert when no confirmation arrives", "missing-confirmation.md"),
        ("alert when no messages received", "alerts.md#conditions"),
        ("enable debug logging", "logs-and-tracing.md#debug-logging"),
        ("test the text of a mail", "testing.md#test-the-text"),
    ],
)
def test_everyday_words_find_the_section_of_their_job(question: str, answer: str) -> None:
    assert any(answer in hit for hit in find(question)[:2])


def test_the_earlier_anchor_of_a_renamed_heading_shows_its_section() -> None:
    assert str(find_text("passwords#change-a-password")).startswith("## Change or rotate")
    assert find_text("passwords#change-a") is None
