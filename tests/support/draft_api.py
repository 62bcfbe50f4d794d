"""Calls the endpoints of drafts as one of the users of `draft_config.py`."""

from typing import Any

from support.users import bearer


class Api:
    def __init__(self, client: Any) -> None:
        self.client = client

    async def __call__(self, path: str, user: str = "ada", status: int = 200, **fields: Any) -> Any:
        reads = path in ("/drafts", "show", "plan", "/history", "/status", "/plan")
        response = await self.client.request(
            "GET" if reads else "POST",
            path if "/" in path else f"/drafts/{path}",
            headers=bearer(user),
            **{"params" if reads else "json": fields},
        )
        assert response.status == status, await response.text()
        return await response.json()

    async def edit(self, old: str = "number =", new: str = "no =") -> dict[str, Any]:
        draft = seen(await self("open"))
        text = (await self("show", **draft))["text"]
        return seen(await self("save", **draft, text=text.replace(old, new, 1)))

    async def planned(self, draft: dict[str, Any]) -> dict[str, Any]:
        return {**draft, "plan": (await self("plan", **draft))["hash"]}

    async def roll_back(self) -> None:
        await self("/rollback")


def seen(draft: dict[str, Any]) -> dict[str, Any]:
    return {key: draft[key] for key in ("draft", "revision")}
