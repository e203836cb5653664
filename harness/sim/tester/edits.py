"""Edits of sites and histories: alone, in races between homes and programs, conditional, and erasing. trees.py judges them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import Any, Final

from dds.api.client import Client
from dds.primitives.amounts import parse_duration_ms
from dds.primitives.cid import parse_cid
from dds.primitives.errors import DDSError
from harness.sim.tester.erasure import Erased, Erasures
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import EDITED_SITE, Edit, Files, Object, Tree, instant
from harness.sim.tester.trees import plain_content
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, Users
from harness.sim.tester.world import Answer, Host

KINDS: Final = (EDITED_SITE, EDITED_SITE, "private", "private", "public")  # begin the names; the last two are histories
TREES_MAX: Final = 2  # of a user, so that edits meet
FILE_PATHS: Final = ("index.html", "posts/1", "posts/2", "posts/old/3")
FOLDER_PATHS: Final = ("album", "posts/4")
SIZES: Final = SMALL_BYTES + LARGE_BYTES[:4]
ORIGINALS: Final = ((), ("--private",), ("--append-log",), ("--append-log", "--private"))  # how they are put
UNCHANGED: Final = "nothing was changed"
LINK_CHANCE: Final = 0.35
FOLLOW_S_MAX: Final = 10.0  # in which a follower sees an edit: some round trips between the farthest regions
POLL_S: Final = 0.1


class Edits(Objects):
    def __init__(self, users: Users, erasures: Erasures) -> None:
        super().__init__(users)
        self._erasures = erasures
        self._numbers = count(1)

    # -- steps --------------------------------------------------------------------------------------------------------------

    async def edit(self) -> None:
        """Some name a version, which may be outdated. The originals of links may be removed or erased afterwards."""
        (user, tree), random = await self._tree(), self._random
        originals = list[tuple[User, Object]]()
        edit = await self._draw(user, tree, originals)
        if random.random() < 1 / 4:
            edit.expected = random.choice([each.content for each in tree.acknowledged()][-2:] or [""])
        await self._run(random.choice(user.homes), tree, edit)
        for owner, original in originals:
            if random.random() < 2 / 3:
                await self._remove(owner, self._home_of(owner, original), original, erases=random.random() < 1 / 2)

    async def race(self) -> None:
        """Several programs in two homes edit at once, and one of them makes several edits. Somebody follows a site."""
        user, tree = await self._tree()
        homes, calm = await self._two_homes(user), self._users.calm()
        edits = [await self._draw(user, tree, [], may_remove=False) for _ in range(self._random.choice((2, 3, 5)))]
        follower, seen = self._world.embed(self._world.founder, "follower"), set[str]()
        if is_followed := bool(tree.address):
            follower.process.create_task(_follow(self._world.founder, tree.address, seen))
        alone = [self._run(homes[at % 2], tree, each) for at, each in enumerate(edits[:3])]
        await asyncio.gather(*alone, self._run_together(user, homes[1], tree, edits[3:]))
        if is_followed and self._users.stayed(calm):
            await self._require_seen(tree, seen, calm)
        follower.process.end()

    async def race_conditionally(self) -> None:
        """Two edits expect the same version. If that is the newest and nothing is broken, exactly one wins."""
        user, tree = await self._tree()
        homes, calm = self._random.choices(await self._two_homes(user), k=2), self._users.calm()
        edits = [await self._draw(user, tree, [], may_remove=False) for _ in homes]
        last = tree.acknowledged()[-1:]
        is_newest = all(each in last or (last and each.ended < last[0].began) for each in tree.edits)
        for each in edits:
            each.expected = last[0].content if last else ""
        await asyncio.gather(*(self._run(home, tree, each) for home, each in zip(homes, edits, strict=True)))
        winners = sum(bool(each.content) for each in edits)
        if winners > 1 or (not winners and is_newest and self._users.stayed(calm) and all(each.is_refused for each in edits)):
            raise Violation(f"of two edits of {tree.name} that expect the same version, {winners} succeed")
        self._world.history.counts["conditional races with a winner"] += winners

    async def erase_path(self) -> None:
        """Add new bytes, and erase them a few versions later, perhaps during another edit. It must be the only step."""
        (user, tree), random = await self._tree(), self._random
        path, data = f"posts/secret-{next(self._numbers)}", random.randbytes(random.choice((SMALL_BYTES[3], *LARGE_BYTES[:2])))
        adding = self._with_mark({path: {"": data}})
        await self._run(random.choice(user.homes), tree, adding)
        if not adding.content:
            return
        for _ in range(random.choice((0, 1, 2))):
            await self._run(random.choice(user.homes), tree, await self._draw(user, tree, []))
        if searches_disks := random.random() < 1 / 2:  # that costs as much as a run
            await self._erasures.cache(parse_cid(adding.content))
        erasing, home = self._with_mark({path: None}), random.choice(user.homes)
        erasing.erases, tree.erased[path] = True, adding.content
        others = [self._with_mark({FILE_PATHS[0]: {"": self._users.data(SIZES)}}) for _ in range(random.choice((0, 1)))]
        meanwhile = (self._run(random.choice(user.homes), tree, each) for each in others)
        answer, *_ = await asyncio.gather(self._run(home, tree, erasing), *meanwhile)
        if answer.status != 0:  # as its hint says, or after a kill
            home, erasing = random.choice(user.homes), self._with_mark({path: None})
            erasing.erases = True
            answer = await self._run(home, tree, erasing)
        if answer.status == 0 and (told := answer.results[0]["erasure"])["gone_by_ms"]:
            user.promises.erasures[adding.content] = self._world.now_ms()
            self._world.history.counts["paths erased"] += 1
            if searches_disks:
                purge = (home, told["purge_by_ms"]) if told["purge_by_ms"] else None
                self._erasures.note(Erased(user, parse_cid(adding.content), data, told["gone_by_ms"], purge))

    # -- drawing ------------------------------------------------------------------------------------------------------------

    async def _tree(self) -> tuple[User, Tree]:
        """Only homes that share a catalog share histories. A new tree begins with a put, a publication or its first edit."""
        users, random = self._users, self._random
        user = random.choice([each for each in users.all[:1] * 2 + users.all if each.is_backed_up])
        trees = [each for each in user.promises.trees if each.is_promised(self._world.now_ms())]
        if trees and (len(trees) >= TREES_MAX or random.random() < 1 / 2):
            return user, random.choice(trees)
        kind, term = random.choice(KINDS), users.term()
        tree = Tree(self._world.now_ms() + parse_duration_ms(term), name=f"{kind}-{next(self._numbers)}", term=term)
        tree.is_private = kind == "private"
        if kind == "public" or random.random() < 1 / 3:
            first, home = self._with_mark({FOLDER_PATHS[0]: users.tree()}), random.choice(user.homes)
            puts = first.changes.items()
            files = {f"{tree.name}/{path}/{name}": data for path, put in puts for name, data in (put or {}).items()}
            folder = users.write(files, "edited") / tree.name
            tree.begin(first)
            if tree.is_site:
                answer = await users.dds(home, "publish", folder, "--name", tree.name, "--term", term, "--yes")
            else:
                answer = await users.dds(home, "put", folder, *["--private"] * tree.is_private, "--term", term, "--yes")
            if answer.status == 0:
                self._acknowledge(tree, first, answer.results[0])
            else:  # its name may be known in one home only
                tree = Tree(tree.until_ms, name=f"{EDITED_SITE}-{next(self._numbers)}", term=term)
        user.promises.trees.append(tree)
        return user, tree

    async def _two_homes(self, user: User) -> list[Host]:
        if len(user.homes) == 1:
            restored = await self._users.restore(user)
            user.homes.append(restored)
        return self._random.sample(user.homes, 2)

    def _with_mark(self, changes: dict[str, Files | None]) -> Edit:
        mark = f"marks/{next(self._numbers)}"
        return Edit(mark, {**changes, mark: {"": mark.encode()}})

    async def _draw(self, user: User, tree: Tree, originals: list[tuple[User, Object]], *, may_remove: bool = True) -> Edit:
        users, random, edit = self._users, self._random, self._with_mark({})
        for path in random.sample(FILE_PATHS + FOLDER_PATHS, random.choice((1, 1, 2, 3))):
            if may_remove and any(each.changes.get(path) for each in tree.edits) and random.random() < 1 / 2:
                edit.changes[path] = None
                continue
            files = edit.changes[path] = users.tree() if path in FOLDER_PATHS else {"": users.data(SIZES)}
            if random.random() >= LINK_CHANCE:
                continue
            parts = [
                (each, name, put)
                for other in user.promises.trees
                for each in other.acknowledged()
                for name, put in each.changes.items()
                if name in (FOLDER_PATHS if path in FOLDER_PATHS else FILE_PATHS) and put
                if each.content in other.kept() and other.is_promised(self._world.now_ms())
            ]
            if parts and random.random() < 1 / 2:
                source, name, edit.changes[path] = random.choice(parts)
                edit.links[path] = source.link.replace(source.content, f"{source.content}/{name}")
                continue
            owner, home = users.pick()
            known = [each for each in owner.promises.objects.values() if self._is_linkable(each, path)]
            if known and random.random() < 1 / 2:
                original = random.choice(known)
            else:
                original = await self._put(owner, home, files, *random.choice(ORIGINALS))
            if original.content:
                edit.changes[path], edit.links[path] = original.files, original.link
                originals.append((owner, original))
        return edit

    def _is_linkable(self, stored: Object, path: str) -> bool:
        """A link keeps the blocks of its original, so another chunker gives another ContentID."""
        if stored.backup or not (stored.is_certain and stored.is_promised(self._world.now_ms())):
            return False
        return ("" in stored.files) == (path in FILE_PATHS) and stored.link == plain_content(self._users, stored.files)

    # -- running ------------------------------------------------------------------------------------------------------------

    def _words(self, tree: Tree, edit: Edit) -> list[object]:
        """Begin the edit, and return the words of its command."""
        is_first = not tree.acknowledged()
        names_readers = is_first or "#" in "".join(edit.links.values()) or self._random.random() < 1 / 4
        tree.begin(edit)
        return [
            tree.name,
            *(word for path in edit.changes for word in self._change(edit, path)),
            *["--private" if tree.is_private else "--public"] * names_readers,
            *["--erase"] * edit.erases,
            *["--term", tree.term] * (is_first or self._random.random() < 1 / 4),
            *["--expected", edit.expected] * (edit.expected is not None),
            "--yes",
        ]

    def _change(self, edit: Edit, path: str) -> tuple[str, str]:
        if (files := edit.changes[path]) is None:
            return "--remove", path
        if path in edit.links:
            return "--link", f"{path}={edit.links[path]}"
        return "--put", f"{path}={self._users.write(files, 'source')}"

    async def _run(self, home: Host, tree: Tree, edit: Edit) -> Answer:
        is_valid = edit.expected is None and all(
            files is not None or tree.certainly_has(path) for path, files in edit.changes.items()
        )
        answer = await self._users.dds(home, "edit", *self._words(tree, edit), is_valid=is_valid)
        if answer.results:  # it may be killed afterwards
            self._acknowledge(tree, edit, answer.results[0])
        edit.is_refused = UNCHANGED in answer.error
        return answer

    async def _run_together(self, user: User, home: Host, tree: Tree, edits: Sequence[Edit]) -> None:
        """In one Python client, where they may share a version."""
        if not edits:
            return
        users, calm = self._users, self._users.calm()
        program = users.library.edit_together(home, [self._words(tree, each) for each in edits])
        answer = await self._world.finish(program, users.kill_after_s())
        for result in answer.results:
            self._acknowledge(tree, edits[result["at"]], result)
        if not answer.ok and not users.lacks_space("edit", (), answer.error):
            users.request_failed(user, "edit", answer.error, calm)

    def _acknowledge(self, tree: Tree, edit: Edit, result: Any) -> None:
        address = result.get("address") or ""
        if tree.address not in ("", address) or tree.is_site != bool(address):
            raise Violation(f"{tree.name} had the address {tree.address!r}, and now has {address!r}")
        edit.content, edit.link = result["content"], result.get("link", result["content"])
        if ("#" in edit.link) != tree.is_private:
            raise Violation(f"an edit has changed who can read {tree.name}")
        earlier = [each for each in tree.acknowledged() if each.ended < edit.began]
        since = min((each.ended for each in earlier if each.content == edit.expected), default=0)
        if edit.expected is not None and any(each.began > since for each in earlier):
            raise Violation(f"an edit of {tree.name} succeeds, although it expects an outdated version")
        tree.address, edit.ended = address, instant()

    async def _require_seen(self, tree: Tree, seen: set[str], calm: object) -> None:
        for _ in range(int(FOLLOW_S_MAX / POLL_S)):
            if not (unseen := tree.lacking(seen, instant())):
                self._world.history.counts["races followed"] += 1
                return
            await asyncio.sleep(POLL_S)
        if self._users.stayed(calm):
            raise Violation(f"a follower of {tree.name} does not see the acknowledged edit {unseen}")


async def _follow(home: Host, address: str, seen: set[str]) -> None:
    with suppress(DDSError):
        async with Client(home.home.root) as client:
            async for update in client.watch(address):
                seen.update(each.path for each in update.changes)
