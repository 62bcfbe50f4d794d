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

from esb import CsvDialect, MessageError

REFUSAL_LOG_TEXT: Final = "%s is set aside; the reason is in the file beside it"
"""For a file in `bad`, which may have left no held message. The reason is not logged, because it can quote the file."""

DELIMITERS = "\t;|,^~\x01\x1f"
_QUOTED = r'(?<!\w)"(?>[^"]|"")*+"'
_FIRST_RECORD = re.compile(rf"((?>{_QUOTED}|[^\r\n])*+)(?:\r\n?|\n)")
_BYTE_ORDER_MARKS = ((codecs.BOM_UTF8, "utf-8-sig"), (codecs.BOM_UTF16_LE, "utf-16"), (codecs.BOM_UTF16_BE, "utf-16"))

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


def format_rejected(rejected: Sequence[tuple[int | None, bytes, str]]) -> bytes:
    """Formats `NAME.bad.csv`: the rejected rows with their original bytes, line number and reason. Joins header-and-row
    documents to one CSV: the header once, then each row with its line and reason as last columns.

    Rows are not parsed, so their errors are preserved. The encoding is kept: UTF-8, or the one of a byte order mark.
    Bytes in any other encoding are copied unchanged, and the reason is written in ASCII. The delimiter is the one that
    the header uses most. A row with too few cells gets empty ones, so that line and reason are below their names. The
    reason names the line: the codec `csv` recognises both columns by it when the corrected file comes back. It then
    also removes the apostrophe that is put before each formula, and the guard of digits such as `00123`.
    """
    encoding = _detect_encoding([raw for _, raw, _ in rejected])
    documents = [_split_document(raw.decode(encoding, "surrogateescape")) for _, raw, _ in rejected]
    head, first_row = documents[0]
    delimiter = _detect_delimiter(head, first_row)
    dialect = CsvDialect(delimiter)
    separator = f"{delimiter} " if dialect.has_spaces(head) else delimiter
    dialect = dialect._replace(skip_spaces=separator != delimiter)
    names = dialect.split_raw(head)
    lines = [separator.join([dialect.guard_formulas(head), *_added_names(names)])] if head else []
    for (line, _, reason), (_, row) in zip(rejected, documents, strict=True):
        cells = dialect.guard_formulas(row) + delimiter * (len(names) - len(dialect.split_raw(row)))
        text = reason if line is None or re.search(rf"\bline {line}\b", reason) else f"{reason} (line {line})"
        text = text if encoding != "latin-1" else text.encode("ascii", "backslashreplace").decode()
        text = dialect.guard_formulas(_quote_cell(text, delimiter))
        lines.append(separator.join([cells, "" if line is None else str(line), text]))
    return "".join(f"{line}\n" for line in lines).encode(encoding, "surrogateescape")


def _added_names(names: Sequence[str]) -> list[str]:
    """Returns the names of the columns `line` and `reason` that are added to rejected CSV rows.

    They get a number if the file has such a column itself.
    """
    taken = {name.strip(' "').lower() for name in names}
    endings = (f"_{number}" if number > 1 else "" for number in count(1))
    pairs = ([f"line{end}", f"reason{end}"] for end in endings)
    return next(pair for pair in pairs if taken.isdisjoint(pair))


def _detect_encoding(raws: Sequence[bytes]) -> str:
    """Returns the encoding of the documents; "latin-1" stands for an unknown one.

    UTF-8 gets a byte order mark if there are other letters than ASCII. Without it Excel shows `JÃ¤ger`, and saves
    it."""
    for mark, name in _BYTE_ORDER_MARKS:
        if any(raw.startswith(mark) for raw in raws):
            return name
    for name in ("utf-16-le", "utf-16-be"):
        if all(
            len(raw) % 2 == 0
            and 4 * raw.count(0) > len(raw)
            and "\n" in raw.decode(name, "replace")
            and "\ufffd" not in raw.decode(name, "replace")
            for raw in raws
        ):
            return name
    try:
        for raw in raws:
            raw.decode("utf-8")
    except UnicodeDecodeError:
        return "latin-1"
    return "latin-1" if all(raw.isascii() for raw in raws) else "utf-8-sig"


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


def _join_parts(raws: Sequence[bytes], format: str) -> bytes:
    """Joins the rejected parts, as they came, to one document of this format.

    In JSON and text, line breaks within a part become spaces.
    """
    if format == "xml":
        return b"<rejected>\n%b\n</rejected>\n" % b"\n".join(raws)
    if format == "yaml":
        return b"".join(raw if raw.startswith(b"---") else b"---\n" + raw for raw in raws)
    if format not in ("json", "text"):
        return b"".join(raws)
    encoding = "utf-16" if raws[0].startswith(codecs.BOM_UTF16) else "latin-1"  # latin-1 keeps any bytes
    return "".join(re.sub(r"\r?\n", " ", raw.decode(encoding)) + "\n" for raw in raws).encode(encoding)


def _in_own_format(name: str, rejected: Sequence[tuple[int | None, bytes, str]], format: str) -> dict[str, bytes]:
    """Returns `NAME.bad.ENDING` with the parts, and `NAME.bad.ENDING.reason.txt` with their reasons."""
    stem = PurePosixPath(name).stem
    ending = PurePosixPath(name).suffix
    if not is_json_lines(name) and (format == "json" or ending.lower() in ("", ".csv", ".gz")):
        ending = ".jsonl" if format == "json" else f".{format}"
    name = fit_name(stem, f".bad{ending}")
    reasons = "".join(f"{reason}\n" if line is None else f"line {line}: {reason}\n" for line, _, reason in rejected)
    return {name: _join_parts([raw for _, raw, _ in rejected], format), fit_name(name, ".reason.txt"): reasons.encode()}


def _is_made_by_step(line: int | None, raw: bytes) -> bool:
    """Whether a rejected item was split from an already parsed body, and so is JSON and has no line in the file."""
    with suppress(ValueError, RecursionError):
        return line is None and bool(msgspec.json.decode(raw, type=msgspec.Raw))
    return False


def rejected_files(name: str, rejected: Sequence[tuple[int | None, bytes, str]], format: str = "") -> dict[str, bytes]:
    """Returns the files to write into `bad` for the rejected parts of the file `name`, as content by file name.

    `format` is the format in which the file was read. Only rows with cells become CSV.
    """
    line, raw, reason = rejected[0]
    if len(rejected) == 1 and line is None and not raw:  # the note that stands for encrypted rows
        return {fit_name(name, ".bad.reason.txt"): f"{reason}\n".encode()}
    if format == "jsonl" or is_json_lines(name) or _is_made_by_step(line, raw):
        return _in_own_format(name, rejected, "json")
    workbook = _WORKBOOK_NAME.fullmatch(name)
    if workbook or format == "xlsx":
        with suppress(ImportError, MessageError):  # another codec has made the rows
            from esb_plugins.formats.xlsx import row_parts  # noqa: PLC0415

            return {fit_name(workbook[1] if workbook else name, ".bad.xlsx"): row_parts.format_rejected(rejected)}
    if format not in _FORMATS_WITH_CELLS or (format == "copybook" and line is None):  # binary records
        return _in_own_format(name, rejected, format)
    return {fit_name(name.removesuffix(".csv"), ".bad.csv"): format_rejected(rejected)}


def has_rows_of(content: bytes, earlier: bytes) -> bool:
    """Whether a file of rejected rows has all lines of an earlier one, so that nothing is lost when it replaces it."""
    new, old = (set(item.removeprefix(codecs.BOM_UTF8).splitlines()) for item in (content, earlier))
    return bool(old) and old <= new
