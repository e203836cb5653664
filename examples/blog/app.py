"""A blog for many authors, with no database. docs/guides/write-a-blog.md shows how to run it."""

import asyncio
import hmac
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from html import escape
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException, Path, Query, Request, Response
from fastapi.responses import HTMLResponse, JSONResponse
from fastapi.security import HTTPBasic, HTTPBasicCredentials
from store import TEXT, ChangedError, Shelf, Store

from dds import Client, ConflictError, DDSError, InputError, NoEntryError, NotFoundError
from dds.asgi import FileResponse

SECRET = os.environ["BLOG_SECRET"].encode()
SECRET_BYTES_MIN = 32
IMAGE_BYTES_MAX = 10 << 20
TEXT_BYTES_MAX = 256 << 10
TITLE_BYTES_MAX = 200
PAGE_ARTICLES_MAX = 20
PAGE_HEADERS = {"Content-Security-Policy": "default-src 'none'; img-src 'self'", "Cache-Control": "private, no-cache"}

# Only text that matches these reaches a name or a path in DDS. It has no slash, dot segment, "#" or "%".
WORD = "[a-z0-9][a-z0-9-]{0,47}"
Word = Annotated[str, Path(pattern=f"^{WORD}$")]
FileName = Annotated[str, Path(pattern=rf"^(text\.txt|{WORD}\.(jpg|png|gif|webp))$")]
Login = Annotated[HTTPBasicCredentials | None, Depends(HTTPBasic(auto_error=False))]

if len(SECRET) < SECRET_BYTES_MIN:
    raise SystemExit(f"BLOG_SECRET needs at least {SECRET_BYTES_MIN} random characters")
store = Store(Client())


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with store.client:
        yield


app = FastAPI(lifespan=lifespan, openapi_url=None)


def token_of(author: str) -> str:
    return hmac.new(SECRET, author.encode(), "sha256").hexdigest()


def may_write(author: Word, login: Login) -> None:
    if login is None or not hmac.compare_digest(login.password.encode(), token_of(author).encode()):
        raise HTTPException(401, "log in with this author's token", {"WWW-Authenticate": "Basic"})


async def version_to_read(author: Word, shelf: Shelf, login: Login) -> str:
    if shelf == "drafts":
        may_write(author, login)
    return await store.newest(author, shelf)


Version = Annotated[str, Depends(version_to_read)]
BY_AUTHOR = [Depends(may_write)]


def page(title: str, html: str) -> HTMLResponse:
    head = f'<!doctype html><meta charset="utf-8"><title>{escape(title)}</title><h1>{escape(title)}</h1>'
    return HTMLResponse(f"{head}\n{html}\n", headers=PAGE_HEADERS)


@app.post("/{author}", status_code=201)
async def sign_up(author: Word) -> dict[str, str | None]:
    return {"address": await store.sign_up(author), "token": token_of(author)}


@app.get("/{author}/{shelf}/")
async def articles(
    author: Word,
    version: Version,
    after: Annotated[str | None, Query(pattern=f"^{WORD}$")] = None,
    limit: Annotated[int, Query(ge=1, le=PAGE_ARTICLES_MAX)] = PAGE_ARTICLES_MAX,
) -> HTMLResponse:
    async def item(slug: str) -> str:
        title = (
            (await store.text(version, slug, TITLE_BYTES_MAX)).partition("\n")[0].rstrip("\ufffd")
        )  # it may end in half a character
        return f'<p><a href="{escape(slug)}/">{escape(title.strip() or slug)}</a>'

    slugs = await store.slugs(version, after, limit + 1)
    older = [f'<p><a href="?after={escape(slugs[limit - 1])}&amp;limit={limit}">Older</a>'] if slugs[limit:] else []
    return page(author, "\n".join([*await asyncio.gather(*map(item, slugs[:limit])), *older]))


@app.get("/{author}/{shelf}/{slug}/")
async def article(version: Version, slug: Word) -> HTMLResponse:
    title, *lines = (await store.text(version, slug)).split("\n")
    images = [f'<p><img src="{escape(name)}" alt="">' for name in await store.files(version, slug) if name != TEXT]
    return page(title.strip() or slug, "\n".join([*(f"<p>{escape(line)}" for line in lines if line.strip()), *images]))


@app.api_route("/{author}/{shelf}/{slug}/{name}", methods=["GET", "HEAD"])
async def file(version: Version, slug: Word, name: FileName) -> Response:
    return FileResponse(store.client, store.link(version, slug, name))  # its ETag is the file's ContentID


@app.put("/{author}/{shelf}/{slug}/{name}", status_code=204, dependencies=BY_AUTHOR)
async def save(
    author: Word, shelf: Shelf, slug: Word, name: FileName, request: Request, if_match: Annotated[str | None, Header()] = None
) -> None:
    data, bytes_max = bytearray(), TEXT_BYTES_MAX if name == TEXT else IMAGE_BYTES_MAX
    async for piece in request.stream():
        data += piece
        if len(data) > bytes_max:
            raise HTTPException(413, f"this file may have {bytes_max} bytes")
    await store.save(author, shelf, slug, name, bytes(data), if_match and if_match.strip('"'))


@app.put("/{author}/published/{slug}", status_code=204, dependencies=BY_AUTHOR)
async def publish(author: Word, slug: Word) -> None:
    """Not a POST, which a form on another site could send with the author's login."""
    await store.publish(author, slug)


@app.delete("/{author}/{shelf}/{slug}/", status_code=204, dependencies=BY_AUTHOR)
async def delete(author: Word, shelf: Shelf, slug: Word) -> None:
    await store.delete(author, shelf, slug)


@app.exception_handler(ChangedError)
@app.exception_handler(DDSError)
async def refuse(_: Request, error: Exception) -> Response:
    """The messages of DDS are for the operator: they name what the home stores."""
    if isinstance(error, ChangedError):
        return JSONResponse({"detail": "the article has changed, exists already, or has no text yet; load it again"}, 412)
    if isinstance(error, ConflictError):
        return JSONResponse({"detail": "this name is taken"}, 409)
    if isinstance(error, NoEntryError) or (isinstance(error, NotFoundError) and isinstance(error, InputError)):
        return JSONResponse({"detail": "there is no such author or article"}, 404)
    logging.getLogger("blog").warning("%s", error)
    if isinstance(error, InputError):
        return JSONResponse({"detail": "the blog cannot store this"}, 400)
    return JSONResponse({"detail": "try again later"}, 503)
