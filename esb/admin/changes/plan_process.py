"""The endpoint for the plan, which a process of its own makes. The files on disk are not approved yet: their plugins
and steps must not be able to hold up or end the running bus."""

import asyncio
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from esb.admin.changes.config_plan import DEFAULT_LAST, PlanHashes
from esb.admin.changes.impact_view import hide_in_impact
from esb.admin.changes.plan_main import MadePlan, PlanErrors, PlanJob
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import scopes
from esb.admin.endpoints.declarations import get
from esb.admin.request_parsing import BadRequest
from esb.admin.request_types import PlanRequest
from esb.admin.store import config_history
from esb.config.locations import differs_from_disk
from esb.engine.bus import Bus
from esb.errors import Busy
from esb.message.masking import Mask
from esb.remedies import RemedyKind

PLAN_TIMEOUT_S: Final = 120.0
_PLAN_IN_TERMINAL: Final = RemedyKind("Plan without a time limit", "plan")


class SignedPlan(MadePlan):
    """The plan of a configuration change, with the approvers who have signed it."""

    signed: list[str]


@get(
    "/plan",
    has_written_names=True,
    role="admin",
    payloads="partly",
    payload_field="details",
    scope=scopes.SEE_CHANGE,
    ask="one",
    is_slow=True,
)
async def show_plan(control: ControlBus, request: PlanRequest) -> SignedPlan | PlanHashes | PlanErrors:
    """What the configuration on disk would change; move is OLD=NEW, several with commas between them.

    The plan as `esb plan --json` prints it, with its approvers in `signed`. Where nothing changes, the response has the
    hashes only; where no plan can be made, only `errors`. Raises Busy when it takes too long.
    """
    bus = control.require_bus()
    _parse_last(request)
    if not await asyncio.to_thread(differs_from_disk, bus.config, bus.registry):
        return {"running": bus.config.hash, "wanted": bus.config.hash, "hash": None, "changes": []}
    return await plan_texts(bus, request, {})


def _parse_last(request: PlanRequest) -> int:
    last = request.get("last")
    if last is None:
        return DEFAULT_LAST
    if not 1 <= last <= 10_000:
        raise BadRequest("last must be 1 to 10000")
    return last


async def plan_texts(
    bus: Bus,
    request: PlanRequest,
    texts: Mapping[str, str],
    new_lookups: Mapping[str, bytes] = {},
    snapshot_folder: Path | None = None,
) -> SignedPlan | PlanErrors:
    """Makes the plan of a change to these configuration texts and new lookups; without any, to the files on disk."""
    last = _parse_last(request)
    moves = [item.strip() for item in request.get("move", "").split(",") if item.strip()]
    job = PlanJob(
        file=str(bus.config.file.absolute()),
        running=bus.config.hash,
        last=last,
        moves=moves,
        texts=dict(texts),
        new_lookups=dict(new_lookups),
        snapshot_folder=str(snapshot_folder or ""),
    )
    response = await _run_process(job)
    if "wanted" not in response:
        mask = Mask(bus.config.hidden_fields, bus.services.secrets)
        return {"errors": [mask.text(text) for text in response["errors"]]}
    if request.get("withhold"):
        response["impact"] = hide_in_impact(response["impact"])
    return {**response, "signed": await _read_signers(bus, response)}


async def _read_signers(bus: Bus, response: MadePlan) -> list[str]:
    signers = await bus.store.query(config_history.read_signers, response["running"], response["wanted"])
    return sorted(signers.get(response["hash"] or "", ()))


async def _run_process(request: PlanJob) -> MadePlan | PlanErrors:
    output, code = await run_plan_job(request)
    if not output:
        return {"errors": [f"the process that makes the plan ended with {code}. Test fewer messages"]}
    response: MadePlan | PlanErrors = msgspec.json.decode(output)
    return response


async def run_plan_job(request: PlanJob) -> tuple[bytes, int | None]:
    """Runs the process of the plan, and gives its output and exit code. Raises Busy. `-P` keeps modules of the working
    directory out."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-P",
        "-m",
        "esb.admin.changes.plan_main",
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        async with asyncio.timeout(PLAN_TIMEOUT_S):
            output, _ = await process.communicate(msgspec.json.encode(request))
    except TimeoutError:
        raise Busy(f"the plan took more than {PLAN_TIMEOUT_S:.0f} s. Test fewer messages").with_remedies(
            _PLAN_IN_TERMINAL.of()
        ) from None
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
    return output, process.returncode
