"""A job for the workbench's trial process, and the samples that this process remembers."""

from pathlib import Path
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.request_parsing import BadRequest
from esb.features.workbench.stand_ins import StandIn

MAX_SAMPLE_BYTES: Final = 10_000_000
MAX_REMEMBERED_BYTES: Final = 100_000_000

Action = Literal["try", "suggest", "keep", "tests", "test", "vary"]


class Document(Struct, frozen=True, kw_only=True):
    """A sample or a wanted result. `data` can be left out once it has been sent with this random `id`."""

    id: str = ""
    name: str = ""
    data: bytes | None = None

    @property
    def content(self) -> bytes:
        return self.data or b""


class WorkbenchSample(Document, frozen=True, kw_only=True):
    """A sample message for a trial.

    `wanted` has the wanted results by target; "" stands for the first target. The test of a sample that `is_variant`
    may expect a refusal.
    """

    is_variant: bool = False
    headers: dict[str, str] = {}
    wanted: dict[str, Document] = {}


class UnmappedField(Struct, frozen=True, kw_only=True):
    """A field of a map's result for which the user is looking for a source field in the input.

    `item` has the steps to the item of its loop in the input of `map`. `value` is its wanted value, and `fields` are
    the names within a group that `is_loop`.
    """

    path: tuple[str, ...]
    map: str = ""
    item: tuple[str, ...] = ()
    value: str | None = None
    is_loop: bool = False
    fields: tuple[str, ...] = ()


class Focus(Struct, frozen=True, kw_only=True):
    """The user's selection in the workbench: the shown target, the paths of its expanded groups of fields, and the
    chosen field.
    """

    target: str = ""
    opened: tuple[tuple[str, ...], ...] = ()
    choice: UnmappedField | None = None


class Work(Struct, frozen=True, kw_only=True):
    """The editor's text, tables and samples for the child process: a decoded `WorkRequest` or `SuggestRequest`."""

    route: str
    file: str = ""
    sections: list[str] = []
    text: str = ""
    tables: dict[str, str] = {}
    samples: list[WorkbenchSample] = []
    schemas: list[Document] = []
    part: str = ""
    is_input: bool = False
    focus: Focus = Focus()


class Job(Struct, frozen=True, kw_only=True):
    """One task for the workbench's child process, such as testing the editor's text on a sample.

    `texts` are the configuration files, without their hidden values. With `is_guarded` the rules of drafts hold.
    `snapshot_folder` has the running contracts, stylesheets and lookups while those on disk are rolled back.
    """

    action: Action
    main_file: str
    texts: dict[str, str]
    is_guarded: bool
    work: Work
    stand_ins: tuple[StandIn, ...] = ()
    snapshot_folder: str = ""

    @property
    def companions(self) -> Path | None:
        return Path(self.snapshot_folder) if self.snapshot_folder else None


class DataLacking(Exception):
    """The browser has sent only the ID of a document, and the document is not in the cache."""


class DocumentCache:
    """The latest documents, so that a browser need not send them with each edit."""

    def __init__(self) -> None:
        self._known: dict[str, bytes] = {}

    def complete(self, work: Work) -> Work:
        """Fills in the data of the documents that came with only their ID, and remembers new documents.

        Raises DataLacking, and BadRequest for a document that is too large.
        """
        samples = [
            replace(
                item,
                data=self._read(item),
                wanted={target: replace(wanted, data=self._read(wanted)) for target, wanted in item.wanted.items()},
            )
            for item in work.samples
        ]
        while sum(map(len, self._known.values())) > MAX_REMEMBERED_BYTES:
            del self._known[next(iter(self._known))]
        return replace(work, samples=samples)

    def _read(self, document: Document) -> bytes:
        known = self._known.pop(document.id, None)
        data = known if document.data is None else document.data
        if data is None:
            raise DataLacking
        if len(data) > MAX_SAMPLE_BYTES:
            raise BadRequest(describe_oversize(document.name, len(data)))
        if document.id:
            self._known[document.id] = data
        return data


def describe_oversize(name: str, size: int) -> str:
    return f"{name or 'the sample'} has {size:,} bytes, and a sample may have {MAX_SAMPLE_BYTES:,}. Use a part of it"
