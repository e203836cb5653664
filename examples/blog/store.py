"""The blog's storage. An author's posts are a site, and the drafts are a private history. Both have a folder for each article.

`author`, `slug` and `file` become names and paths, so they must match the patterns in app.py.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Literal

from dds import Client, ConflictError, Edited, Linked, NoEntryError, UnavailableError

Shelf = Literal["posts", "drafts"]
Files = dict[str, str]  # an article's ContentIDs, by file name

TEXT = "text.txt"
MAX_COST = "0.1"  # tokens, for one edit
ATTEMPTS_MAX = 20


class ChangedError(Exception):
    """The article is not what its author has last seen."""


class Store:
    def __init__(self, client: Client) -> None:
        self.client = client

    async def sign_up(self, author: str) -> str | None:
        """Returns the address of the new site. Raises ConflictError if the name is taken."""
        with suppress(ConflictError):  # an earlier attempt may have got this far
            await self._edit(author, "drafts", put={"author": author}, expected="")
        return (await self._edit(author, "posts", put={"author": author}, expected="")).address

    async def newest(self, author: str, shelf: Shelf) -> str:
        """The link of the newest version. That of the drafts has their key, so it must never leave the server."""
        return await self.client.resolve(f"blog-{shelf}.{author}", at="now")

    async def slugs(self, version: str, after: str | None, limit: int) -> list[str]:
        with suppress(NoEntryError):
            return [each.name async for each in self.client.ls(f"{version}/articles", after=after, limit=limit, reverse=True)]
        return []

    async def files(self, version: str, slug: str) -> Files:
        with suppress(NoEntryError):
            return {each.name: each.content async for each in self.client.ls(self.link(version, slug))}
        return {}

    def link(self, version: str, *path: str) -> str:
        return "/".join([version, "articles", *path])

    async def text(self, version: str, slug: str, stop: int | None = None) -> str:
        return (await self.client.read(self.link(version, slug, TEXT), 0, stop)).decode("utf-8-sig", "replace")

    async def save(self, author: str, shelf: Shelf, slug: str, file: str, data: bytes, replaces: str | None) -> None:
        """`replaces` is the ContentID that the file must have, or None for a new one. An article begins with its text."""

        def is_as_seen(now: Files) -> bool:
            return now.get(file) == replaces and (file == TEXT or TEXT in now)

        await self._edit_if(author, shelf, slug, is_as_seen, put={f"articles/{slug}/{file}": data})

    async def publish(self, author: str, slug: str) -> None:
        """It replaces no other post, and can be repeated while the draft is there."""
        version, path = await self.newest(author, "drafts"), f"articles/{slug}"
        draft, source = await self.files(version, slug), Linked(self.link(version, slug))
        await self._edit_if(author, "posts", slug, lambda now: now in ({}, draft), put={path: source})
        with suppress(ChangedError):  # another tab has saved the draft meanwhile, so it stays
            await self._edit_if(author, "drafts", slug, lambda now: now == draft, remove=[path], erase=True)

    async def delete(self, author: str, shelf: Shelf, slug: str) -> None:
        done = await self._edit(author, shelf, remove=[f"articles/{slug}"], erase=True)
        for note in done.erased.staying if done.erased else ():
            logging.getLogger("blog").warning("deleting %s of %s: %s", slug, author, note)

    async def _edit_if(self, author: str, shelf: Shelf, slug: str, holds: Callable[[Files], bool], **changes: Any) -> None:
        """`expected` covers the whole tree. After a conflict, the edit goes on if only other articles have changed."""
        for _ in range(ATTEMPTS_MAX):
            version = await self.newest(author, shelf)
            if not holds(await self.files(version, slug)):
                raise ChangedError
            with suppress(ConflictError):
                await self._edit(author, shelf, expected=version, **changes)
                return
        raise UnavailableError("this author's articles keep changing")

    async def _edit(self, author: str, shelf: Shelf, **changes: Any) -> Edited:
        return await self.client.edit(f"blog-{shelf}.{author}", private=shelf == "drafts", max_cost=MAX_COST, **changes)
