"""The files that a source writes into `bad` for the rejected rows of a file."""

import codecs
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import PurePosixPath
from typing import Final, Protocol

import msgspec
from esb_plugins.file_kit.new_names import fit_name

from esb import CsvDialect, FileSpelling, MessageError

REFUSAL_LOG_TEXT: Final = "%s is set aside; the reason is in the file beside it"
"""For a file in `bad`, which may have left no held message. The reason is not logged, because it can quote the file."""

DELIMITERS = "\t;|,^~\x01\x1f"
_QUOTED = r'(?<!\w)"(?>[^"]|"")*+"'
_FIRST_RECORD = re.compile(rf"((?>{_QUOTED}|[^\r\n])*+)(?:\r\n?|\n)")
_MARK: Final = "\ufeff"
_MARKED_ENCODINGS: Final = ("utf-8", "utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")
_WRONG_BYTE: Final = re.compile("[\udc80-\udcff]")
_USUAL_SPELLING: Final = FileSpelling()

_WORKBOOK_NAME: Final = re.compile(r"(.*)\.xls[xm](\.\w+)?", re.IGNORECASE | re.DOTALL)
"""Also with the ending of an encryption or a compression."""
_FORMATS_WITH_CELLS: Final = ("", "csv", "fixed", "copybook", "xlsx")
"""Their readers remove the line and the reason when a row comes back."""


class Rejections(Protocol):
    """The rejected rows or other parts of a file, each as its line, its bytes and the reason, as in `PlanResult`."""

    @property
    def rejected(self) -> Sequence[tuple[int | None, bytes, str]]: ...

    @property
    def format(self) -> str: ...

    @property
    def spelling(self) -> FileSpelling: ...


def format_rejected(
    rejected: Sequence[tuple[int | None, bytes, str]], spelling: FileSpelling = _USUAL_SPELLING
) -> bytes:
    """Formats `NAME.bad.csv`: the rejected rows with their original bytes, line number and reason. Joins header-and-row
    documents to one CSV: the header once, then each row with its line and reason as last columns.

    Rows are not parsed, so their errors are preserved. The encoding, the byte order mark, the delimiter and the line
    end are those of their file. A row with too few cells gets empty ones, so that line and reason are below their
    names. The reason names the line: the codec `csv` recognises both columns by it when the corrected file comes back.
    It then also removes the apostrophe that is put before each formula, and the guard of digits such as `00123`.
    """
    raws = [raw for _, raw, _ in rejected]
    texts, encoding, mark = _decode_parts(raws, spelling)
    text = _join_rows(rejected, texts, spelling.delimiter, encoding)
    if codecs.lookup(encoding).name == "utf-8" and not text.isascii() and not _WRONG_BYTE.search(text):
        mark = _MARK  # without it Excel shows `JÃ¤ger`, and saves it
    return (mark + text).encode(encoding, "surrogateescape")


def _decode_parts(raws: Sequence[bytes], spelling: FileSpelling) -> tuple[list[str], str, str]:
    """Returns the texts of rejected parts, with the encoding and the byte order mark of their file.

    Parts that cannot be written in that way keep their bytes, as after a change of the route's encoding.
    """
    marked = next(filter(None, map(_find_marked, (spelling.beginning, *raws))), "")
    encoding = marked or spelling.encoding
    try:
        texts = [raw.decode(_find_marked(raw) or spelling.encoding, "surrogateescape") for raw in raws]
        "".join(texts).encode(encoding, "surrogateescape")
    except UnicodeError:
        return [raw.decode("ascii", "surrogateescape") for raw in raws], "ascii", ""
    return [text.removeprefix(_MARK) for text in texts], encoding, _MARK if marked else ""


def _join_rows(
    rejected: Sequence[tuple[int | None, bytes, str]], texts: Sequence[str], declared: str, encoding: str
) -> str:
    """Joins the decoded rows with their lines and reasons. `declared` is the delimiter of the route's read.

    A reason gets an escape for each letter that the encoding lacks. Beside wrong bytes the encoding is not known.
    """
    documents = [_split_document(text) for text in texts]
    head, first_row = documents[0]
    delimiter = _detect_delimiter(head, first_row) if declared == "," else declared
    letters = "ascii" if any(map(_WRONG_BYTE.search, texts)) else encoding
    dialect = CsvDialect(delimiter)
    separator = f"{delimiter} " if dialect.has_spaces(head) else delimiter
    dialect = dialect._replace(skip_spaces=separator != delimiter)
    names = dialect.split_raw(head)
    lines = [separator.join([dialect.guard_formulas(head), *_added_names(names)])] if head else []
    for (line, _, reason), (_, row) in zip(rejected, documents, strict=True):
        cells = dialect.guard_formulas(row) + delimiter * (len(names) - len(dialect.split_raw(row)))
        text = reason if line is None or re.search(rf"\bline {line}\b", reason) else f"{reason} (line {line})"
        text = text.encode(letters, "backslashreplace").decode(letters)
        text = dialect.guard_formulas(_quote_cell(text, delimiter))
        lines.append(separator.join([cells, "" if line is None else str(line), text]))
    newline = "\r\n" if texts[0].partition("\n")[0].endswith("\r") else "\n"
    return "".join(line + newline for line in lines)


def _added_names(names: Sequence[str]) -> list[str]:
    """Returns the names of the columns `line` and `reason` that are added to rejected CSV rows.

    They get a number if the file has such a column itself.
    """
    taken = {name.strip(' "').lower() for name in names}
    endings = (f"_{number}" if number > 1 else "" for number in count(1))
    pairs = ([f"line{end}", f"reason{end}"] for end in endings)
    return next(pair for pair in pairs if taken.isdisjoint(pair))


def _find_marked(raw: bytes) -> str:
    """Returns the encoding of the byte order mark with which these bytes begin, with its byte order, or ""."""
    return next((name for name in _MARKED_ENCODINGS if raw.startswith(_MARK.encode(name))), "")


def _spell_records(spelling: FileSpelling) -> FileSpelling:
    """Returns the spelling for records of fixed width, whose readers look for the line and the reason in ASCII."""
    if b"line".decode(spelling.encoding, "replace") != "line":
        return FileSpelling(encoding="ascii")
    has_mark = _find_marked(spelling.beginning) == "utf-8"
    return spelling if has_mark else FileSpelling(encoding=spelling.encoding)


def _split_document(text: str) -> tuple[str, str]:
    """Splits the CSV text of one rejected row into its header and the row.

    The header is "" if there is only a row. Quoted line breaks are ignored.
    """
    text = text.rstrip("\r\n")
    found = _FIRST_RECORD.match(text)
    return (found[1], text[found.end() :]) if found else ("", text)


def _quote_cell(text: str, delimiter: str) -> str:
    """Returns a text as a cell, quoted if necessary."""
    if any(mark in text for mark in (delimiter, '"', "\n", "\r")):
        return '"' + text.replace('"', '""') + '"'
    return text


def _detect_delimiter(head: str, row: str) -> str:
    """Returns the separator that the header uses most outside of quotes, or a comma. Without a header a comma counts
    less: numbers have it too."""
    line = re.sub(_QUOTED, "", head or row)
    found = [mark for mark in DELIMITERS if mark in line] or [","]
    return max(found, key=lambda mark: (mark in row, line.count(mark))) if head else found[0]


def is_json_lines(name: str) -> bool:
    """Whether a file has an ending of JSON Lines."""
    return name.lower().endswith((".jsonl", ".ndjson"))


def _join_parts(raws: Sequence[bytes], format: str, spelling: FileSpelling) -> bytes:
    """Joins the rejected parts, as they came, to one document of this format.

    In JSON and text, line breaks within a part become spaces.
    """
    if format == "xml":
        return b"<rejected>\n%b\n</rejected>\n" % b"\n".join(raws)
    if format == "yaml":
        return b"".join(raw if raw.startswith(b"---") else b"---\n" + raw for raw in raws)
    if format not in ("json", "text"):
        return b"".join(raws)
    texts, encoding, mark = _decode_parts(raws, spelling if format == "text" else _USUAL_SPELLING)
    lines = "".join(re.sub(r"\r?\n", " ", text) + "\n" for text in texts)
    return (mark + lines).encode(encoding, "surrogateescape")


def _in_own_format(
    name: str, rejected: Sequence[tuple[int | None, bytes, str]], format: str, spelling: FileSpelling
) -> dict[str, bytes]:
    """Returns `NAME.bad.ENDING` with the parts, and `NAME.bad.ENDING.reason.txt` with their reasons."""
    stem = PurePosixPath(name).stem
    ending = PurePosixPath(name).suffix
    if not is_json_lines(name) and (format == "json" or ending.lower() in ("", ".csv", ".gz")):
        ending = ".jsonl" if format == "json" else f".{format}"
    name = fit_name(stem, f".bad{ending}")
    reasons = "".join(f"{reason}\n" if line is None else f"line {line}: {reason}\n" for line, _, reason in rejected)
    content = _join_parts([raw for _, raw, _ in rejected], format, spelling)
    return {name: content, fit_name(name, ".reason.txt"): reasons.encode()}


def _is_made_by_step(line: int | None, raw: bytes) -> bool:
    """Whether a rejected item was split from an already parsed body, and so is JSON and has no line in the file."""
    with suppress(ValueError, RecursionError):
        return line is None and bool(msgspec.json.decode(raw, type=msgspec.Raw))
    return False


def rejected_files(
    name: str,
    rejected: Sequence[tuple[int | None, bytes, str]],
    format: str = "",
    spelling: FileSpelling = _USUAL_SPELLING,
) -> dict[str, bytes]:
    """Returns the files to write into `bad` for the rejected parts of the file `name`, as content by file name.

    `format` is the format in which the file was read. Only rows with cells become CSV.
    """
    line, raw, reason = rejected[0]
    if len(rejected) == 1 and line is None and not raw:  # the note that stands for encrypted rows
        return {fit_name(name, ".bad.reason.txt"): f"{reason}\n".encode()}
    if format == "jsonl" or is_json_lines(name) or _is_made_by_step(line, raw):
        return _in_own_format(name, rejected, "json", spelling)
    workbook = _WORKBOOK_NAME.fullmatch(name)
    if workbook or format == "xlsx":
        with suppress(ImportError, MessageError):  # another codec has made the rows
            from esb_plugins.formats.xlsx import row_parts  # noqa: PLC0415

            return {fit_name(workbook[1] if workbook else name, ".bad.xlsx"): row_parts.format_rejected(rejected)}
    if format not in _FORMATS_WITH_CELLS or (format == "copybook" and line is None):  # binary records
        return _in_own_format(name, rejected, format, spelling)
    if format != "csv":
        spelling = _spell_records(spelling)
    return {fit_name(name.removesuffix(".csv"), ".bad.csv"): format_rejected(rejected, spelling)}


def has_rows_of(content: bytes, earlier: bytes) -> bool:
    """Whether a file of rejected rows has all lines of an earlier one, so that nothing is lost when it replaces it."""
    new, old = (set(item.removeprefix(codecs.BOM_UTF8).splitlines()) for item in (content, earlier))
    return bool(old) and old <= new
