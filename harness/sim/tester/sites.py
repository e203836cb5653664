"""Operations on sites: publishing from the owner's homes and from a build server, rolling back, and renewing."""

from __future__ import annotations

from typing import Final

from dds.apps.cli.common import exits
from dds.primitives.amounts import parse_duration_ms
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Files, Site, instant
from harness.sim.tester.users import Users
from harness.sim.tester.world import Host

NAMES: Final = ("blog", "blog", "blog", "notes")


class Sites:
    def __init__(self, users: Users) -> None:
        self._users, self._world, self._random = users, users.world, users.random
        self._builders = users.builders

    def _pick(self) -> tuple[Site, Host]:
        (user, home), name = self._users.pick(), self._random.choice(NAMES)
        return user.promises.sites.setdefault(name, Site(name=name)), home

    async def publish(self) -> None:
        await self._publish(*self._pick())

    async def _publish(self, site: Site, home: Host, *, keep: int = 0) -> None:
        random = self._random
        builder = self._builders.get(site) if random.random() < 1 / 2 else None
        trees = [each for each in self._users.known_files() if "" not in each]
        files, term = random.choice(trees) if trees and random.random() < 1 / 4 else self._users.tree(), self._users.term()
        await self.publish_files(site, builder or home, files, term, keep=keep or random.choice((0, 1, 2)))

    async def publish_files(self, site: Site, home: Host, files: Files, term: str, *, keep: int = 0) -> None:
        options = ("--name", site.name, "--term", term, *(("--keep", keep) if keep else ()))
        site.renewed_ms = 0  # an endowment or a patron pays for one version
        site.tried.append(files)
        write, began_ms = site.shows.begin(files), self._world.now_ms()
        with self._users.rebuilt(files) as directory:
            drawn = *self._users.any_class(), *self._users.disguise(directory)
            answer = await self._users.dds(home, "publish", directory, *options, *drawn, "--yes")
        if answer.ok:
            result = answer.results[0]
            site.versions[result["content"]] = files
            if site.address not in ("", result["address"]):
                raise Violation(f"the site {site.name} has lost its address {site.address}, and now has {result['address']}")
            site.address = result["address"]
            write.acknowledge()
            if site.shows.allowed() == [files]:
                site.extend(result["stored"]["payment"]["until_ms"])
            else:  # another publication may win, which did not know of this one
                site.extend(began_ms + min(map(parse_duration_ms, (term, self._users.terms[0]))))

    async def roll_back(self) -> None:
        """Roll a site back. Only the answer tells which version returns."""
        site, home = self._pick()
        for _ in range(self._random.choice((0, 1, 1, 1)) if site.versions else 2):
            await self._publish(site, home, keep=2)
        if site.versions:  # the rollback needs the list of versions, which this writes again
            history = ("private", "public")[len(site.versions) % 2]
            await self._users.dds(home, "site set", site.name, "--history", history, is_valid=self._is_paid(site))
        await self.roll_back_once(site, home)

    async def roll_back_once(self, site: Site, home: Host) -> None:
        writes = [site.shows.begin(files) for files in site.tried]
        answer = await self._users.dds(home, "site rollback", site.name, "--yes", is_valid=self._is_paid(site))
        for write in writes if answer.status == exits.BAD_INPUT else ():
            write.withdraw()
        if answer.ok and (files := site.versions.get(answer.results[0]["content"])) is not None:
            for write in writes:
                write.value = files
                write.acknowledge()

    def _is_paid(self, site: Site) -> bool:
        """Commands about a site may be refused once its term has ended."""
        return site.is_promised(self._world.now_ms())

    async def renew(self) -> None:
        site, home = self._pick()
        if site.address:
            began = instant()
            answer = await self._users.dds(
                home, "site renew", site.name, "--term", self._users.term(), "--yes", is_valid=self._is_paid(site)
            )
            if answer.ok and len(site.shows.allowed(began)) == 1:
                site.extend(min(row["after_ms"] or 0 for row in answer.results[0]["contents"]))

    async def support(self) -> None:
        """Have any user renew or endow a site by its address."""
        (site, _), (_, home) = self._pick(), self._users.pick()
        if site.address and self._random.random() < 1 / 2:
            await self._users.dds(
                home, "renew", site.address, "--term", self._users.term(), "--yes", is_valid=self._is_paid(site)
            )
        elif site.address:
            await self._users.dds(home, "endow", site.address, "0.001", "--yes", is_valid=self._is_paid(site))

    async def build_key(self) -> None:
        """Create or revoke a site's build key."""
        site, home = self._pick()
        if self._builders.pop(site, None) is not None:
            await self._users.dds(home, "site revoke", site.name, "--yes", is_valid=self._is_paid(site))
        else:
            if not site.address:
                await self._publish(site, home)
            builder = self._world.new_host(f"builder-{len(self._world.network.machines)}")
            if (
                await self._users.dds(
                    home, "site key", site.name, "--out", builder.home.root, "--budget", 5, is_valid=self._is_paid(site)
                )
            ).ok:
                self._builders[site] = builder
                await self._publish(site, home)
