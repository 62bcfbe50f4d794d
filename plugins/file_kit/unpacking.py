"""The option `unpack` of all sources of files: makes a message of each member of an archive."""

import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from esb_plugins.file_kit import archives
from esb_plugins.file_kit.archives import Member, Unpack
from esb_plugins.file_kit.file_names import display_name
from msgspec.structs import replace

from esb import Context, Incoming, OptionError, temporary_folder


def limits_of(option: bool | Unpack) -> Unpack | None:
    """The limits of the option `unpack`; None when it is off."""
    return Unpack() if option is True else option or None


def file_fields(unpack: bool | Unpack) -> list[str]:
    """The fields of `source` that describe a file, and with `unpack` its archive."""
    return ["name", "size", "sha256", *(() if unpack is False else ("member", "archive", "archive_sha256"))]


def check_unpack(option: bool | Unpack) -> None:
    """Raises OptionError for a limit of `unpack` that is below 1."""
    if isinstance(option, Unpack) and min(option.files, option.size, option.ratio) < 1:
        raise OptionError("unpack", "a limit must be 1 or more", "leave out a limit to keep its default")


def is_unpacked(name: str, option: bool | Unpack) -> bool:
    """Whether a source with this option unpacks a file of this name."""
    return option is not False and archives.archive_kind(name) is not None


def member_message(archive: Incoming, member: Member) -> Incoming:
    """The message of a member. It has the values and headers of the archive's message, but its own name, size and
    digest. Its ids are those of the archive with the member's name, so they are the same after a crash."""
    name = display_name(member.name)
    base_name = display_name(member.base_name)
    archive_name = archive.about["name"]
    archive_sha256 = archive.about["sha256"]
    about = {
        **archive.about,
        "name": base_name,
        "size": member.size,
        "sha256": member.sha256,
        "member": name,
        "archive": archive_name,
        "archive_sha256": archive_sha256,
    }
    headers = {
        **archive.headers,
        "x-file-name": base_name,
        "x-file-sha256": member.sha256,
        "x-archive-name": archive_name,
        "x-archive-sha256": archive_sha256,
        "x-archive-member": name,
    }
    return replace(
        archive,
        body=member.path,
        about=about,
        headers=headers,
        once=archive.once and f"{archive.once}/{name}",
        source_id=archive.source_id and f"{archive.source_id}/{archive_sha256}/{name}",
        checkpoint=None,
        media_type="",
        sha256=b"",
    )


def member_file_name(member: Incoming, number: int) -> str:
    """The name under which a member, or its rejected rows, are written into `bad`."""
    return f"{member.about['archive']}-{number}-{member.about['name']}"


@asynccontextmanager
async def unpacked(archive: Incoming, option: bool | Unpack, context: Context) -> AsyncIterator[list[Incoming]]:
    """Yields the messages of all members, whose bodies are temporary files until the block ends. The body of `archive`
    is bytes or a path, and its `about` has `name` and `sha256`.

    Raises MessageError M296 before any member is yielded, and OSError when the disk fails."""
    scratch = Path(await context.thread(lambda: tempfile.mkdtemp(prefix="unpacked-", dir=temporary_folder())))
    try:
        members = await context.thread(_extract, archive, scratch, limits_of(option) or Unpack())
        yield [member_message(archive, member) for member in members]
    finally:
        await context.thread(shutil.rmtree, scratch, True)


def _extract(archive: Incoming, scratch: Path, limits: Unpack) -> list[Member]:
    path = archive.body
    if not isinstance(path, Path):
        assert isinstance(path, bytes)
        (scratch / "archive").write_bytes(path)
        path = scratch / "archive"
    return archives.unpack(path, archive.about["name"], scratch / "members", limits)
