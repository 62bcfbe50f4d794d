"""The floor of the jobs with waiting callers: a plain program on aiohttp, and on asyncpg for the lookup."""

import os
import sys

import aiohttp
import asyncpg
import uvloop
from aiohttp import web

QUERY = "SELECT sku, price FROM prices WHERE sku = $1 AND currency = $2"


async def lookup() -> web.Application:
    pool = await asyncpg.create_pool(os.environ["BROKER"], min_size=16, max_size=16)

    async def handle(request: web.Request) -> web.Response:
        row = await pool.fetchrow(QUERY, request.match_info["sku"], request.query["currency"])
        if row is None:
            raise web.HTTPNotFound
        return web.json_response({"sku": row["sku"], "price": float(row["price"])})

    application = web.Application()
    application.router.add_get("/prices/{sku}", handle)
    return application


async def passed_request() -> web.Application:
    session, backend = aiohttp.ClientSession(), os.environ["SINK"]

    async def handle(request: web.Request) -> web.Response:
        async with session.get(backend + request.raw_path.removeprefix("/old")) as response:
            return web.Response(status=response.status, body=await response.read(), content_type=response.content_type)

    application = web.Application()
    application.router.add_get("/old/{rest:.*}", handle)
    return application


if __name__ == "__main__":
    job = {"lookup": lookup, "passed_request": passed_request}[sys.argv[1]]
    web.run_app(job(), host="127.0.0.1", port=int(os.environ["PORT"]), access_log=None, loop=uvloop.new_event_loop())
