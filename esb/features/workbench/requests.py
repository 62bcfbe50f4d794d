"""The parameters and the responses of the endpoints of the workbench."""

from typing import Literal, NotRequired, Required, TypedDict

from esb.admin.request_types import ActingUser, Withholding


class OpenRequest(Withholding, total=False):
    """A request to open a route in the workbench. `file` chooses among the files with its sections."""

    route: str
    file: str | None


class WorkRequest(TypedDict, total=False):
    """The state of the editor, as the endpoints of the workbench receive it.

    `text` takes the place of the `sections` of a `file`. `tables` are CSV texts by their file names. Each of the
    `samples` is a `Sample` of `trial/job.py`; the first one is tried. `focus` is a `Focus` of that module.
    """

    route: Required[str]
    file: Required[str]
    sections: Required[list[str]]
    text: Required[str]
    tables: dict[str, str]
    samples: list[dict[str, object]]
    focus: dict[str, object]


class SuggestRequest(WorkRequest, total=False):
    """A request to suggest maps.

    `schemas` are files that may be the schema of the result, each a `Document`. `part` is `FILE#NAME`. With `is_input`
    the schema is that of the input, and only the `shape` of the read step changes.
    """

    schemas: list[dict[str, object]]
    part: str
    is_input: bool


class SaveRequest(WorkRequest, ActingUser, total=False):
    """A request to save the editor's text.

    `versions` are those of the file and of the tables when they were opened. Each sample becomes a test. With `draft`
    and `revision` an earlier draft is replaced.
    """

    versions: Required[dict[str, str]]
    draft: str
    revision: int


class DocumentJson(TypedDict):
    """A named document. `data` is base64."""

    name: str
    data: str


class SampleJson(DocumentJson):
    """A sample message, with its headers and its wanted results by target."""

    headers: dict[str, str]
    wanted: dict[str, DocumentJson]
    expects_refusal: NotRequired[bool]


class FolderTable(TypedDict):
    """A CSV file in the folder of lookups. `head` ends with its header. One that can be edited has its `text`."""

    head: str
    text: NotRequired[str]
    version: NotRequired[str]


class OpenedWork(TypedDict):
    """The response to opening a route: its text, tables and samples.

    `files` have sections of the route. `tables` can be edited, and `other_tables` not. `samples` are those of the
    route's tests. `other_lookups` are declared outside the text, each with its CSV file. `drafts` are the IDs of
    the open drafts.
    """

    route: str
    routes: list[str]
    file: str
    files: list[str]
    sections: list[str]
    text: str
    versions: dict[str, str]
    tables: dict[str, str]
    other_tables: list[str]
    folder_tables: dict[str, FolderTable]
    other_lookups: dict[str, str]
    samples: list[SampleJson]
    drafts: list[str]
    max_sample_bytes: int


class FieldNode(TypedDict, total=False):
    """A field of a sample, with all its occurrences. `step` is its part of a path: `.Name`, `["@id"]`, `[@role=BY]`.
    A node without `key` is one item of its list. `count` is the number of items of a list. `name` is that of a
    numbered field."""

    key: str
    name: str
    step: Required[str]
    values: list[str]
    count: int
    is_unused: bool
    children: list[FieldNode]


class InputTree(TypedDict):
    """The field tree of the body that the named `maps` receive."""

    maps: list[str]
    root: FieldNode
    is_cut: bool


class MissedRow(TypedDict):
    """The row that a lookup lacks, with the cells that are known."""

    table: str
    cells: dict[str, str]


class FaultCase(TypedDict):
    """One occurrence of an error, with the list item that has caused it and that item's first values."""

    problem: str
    item: str
    content: str
    row: NotRequired[MissedRow]


class Edit(TypedDict):
    """A replacement in the editor's text: `new` replaces `old`, which begins at the code point `start`."""

    start: int
    old: str
    new: str


class Remedy(TypedDict):
    """A quick fix for an error or a guess, as edits of the editor's text.

    By its `kind`, it makes a field optional, reads the other branch of a choice, takes all items of a list, takes the
    other rule of a guess, or keeps the written rule.
    """

    kind: Literal["optional", "branch", "all", "other", "keep"]
    edits: list[Edit]


class Fault(TypedDict):
    """The errors or warnings that the workbench shows for one place in the configuration.

    `line` is 0 outside the excerpt and its tables; `place` names the field or the file. `field_lines` are those of the
    rules that fail with it. `xml_contract` is the XML schema that a body breaks.
    """

    severity: str
    code: str
    table: str
    line: int
    place: str
    count: int
    cases: list[FaultCase]
    remedies: NotRequired[list[Remedy]]
    field_lines: NotRequired[list[int]]
    xml_contract: NotRequired[str]


Mark = Literal["", "other", "missing", "extra"]
ResultRow = tuple[int, str | int, str, Mark, str]
"""The depth, the key, the value, how it differs, and the wanted value."""


class Output(TypedDict):
    """The result that a sample gives for one target, with its differences from the wanted result.

    It is the first of `count` bodies. Without a target it is the last body of the route. `map` has made it.
    """

    target: str
    map: str
    format: str
    count: int
    rows: list[ResultRow]
    text: str
    is_cut: bool
    differences: int | None


class TargetField(TypedDict):
    """A field of the target's schema, as the workbench shows it. `key` is its key in a map.

    The result has it `count` times, first with `value`. `children` is empty until the field is opened. `rivals` are the
    names in the other branches of its choices.
    """

    key: str
    need: Literal["required", "choice", ""]
    rivals: list[str]
    repeats: bool
    is_group: bool
    type: str
    about: str
    codes: list[object]
    count: int
    value: str
    children: NotRequired[list[TargetField]]


class TargetTree(TypedDict):
    """The fields of the contract that the result of `map` must meet.

    With `has_rows` the one field at the top stands for a table or a list. `missing` has the paths of the required
    fields that the result lacks.
    """

    target: str
    contract: str
    map: str
    format: str
    has_rows: bool
    fields: list[TargetField]
    missing: list[tuple[str, ...]]


class Tried(TypedDict, total=False):
    """The result of trying the editor's text on a sample.

    With `lacks_data` the request must be repeated with the data of its samples. `starter` is the first text of a new
    route, which was tried in place of an empty one. `likely` has the steps to the sources for the chosen field.
    """

    lacks_data: bool
    starter: str
    faults: list[Fault]
    inputs: list[InputTree]
    outputs: list[Output]
    notes: list[str]
    target: TargetTree | None
    likely: list[list[str]]


class Variant(DocumentJson):
    """A sample with one `change` that its schema allows, and the errors for which the route refuses it."""

    change: str
    headers: dict[str, str]
    faults: list[Fault]


class Varied(TypedDict):
    """The response of `/workbench/vary`: the variants of the samples that the route refuses."""

    summary: str
    variants: list[Variant]
    lacks_shape: NotRequired[bool]


class OfferedKey(TypedDict):
    """A source field that may be the key of an offered lookup, with the map's rule and the table's CSV for it."""

    source: str
    rule: str
    csv: str


class Offer(TypedDict):
    """A lookup for a value that looks like a code, with the fields that may be its key."""

    file: str
    section: str
    keys: list[OfferedKey]


class Suggested(TypedDict):
    """The response to a request for a suggestion: the editor's new text, or a question.

    There is no `text` when the `schemas` are samples, or with a `question`. The `choices` of a question are files or
    parts.
    """

    text: str
    offers: dict[str, Offer]
    contract: NotRequired[str]
    question: NotRequired[str]
    choices: NotRequired[list[str]]
    is_file: NotRequired[bool]
    lacks_files: NotRequired[bool]


class TestRun(TypedDict):
    """The tests of the route that fail with a text, or the `problem` that keeps them from running. With `lacks_secrets`
    they may pass with the real secrets."""

    failing: list[str]
    problem: NotRequired[str]
    lacks_secrets: NotRequired[bool]


class Saved(TypedDict):
    """The response to saving: the written files with their new `sections` and `versions`, or the files of a draft."""

    route: str
    files: list[str]
    tests: TestRun
    draft: NotRequired[str]
    revision: NotRequired[int]
    sections: NotRequired[list[str]]
    versions: NotRequired[dict[str, str]]
