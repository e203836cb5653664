"""The page changes nothing that a person has not confirmed, and nothing twice."""

import asyncio

import pytest

from dds.client.sites.sites import Site
from dds.gateway.errors import Refusal
from dds.gateway.page.changes import CHANGES_MAX, Changes, Proposal
from dds.gateway.page.sites import OwnSite, removal_effects, retention_effects
from dds.primitives.errors import NotFoundError, UnavailableError
from dds.wire.site_history import Version


class Purchase:
    def __init__(self):
        self.proposal, self.paid, self.may_end = Proposal(10, ["an effect"], ["a date"]), [], asyncio.Event()

    async def __call__(self, consent):
        consent.require(self.proposal)
        self.paid.append(self.proposal.cost)
        await self.may_end.wait()
        return ["bought"]


async def confirmed(change, proposal):
    change.confirm(proposal)
    await change.task
    return change.status["state"]


@pytest.mark.parametrize("later", [Proposal(11, ["an effect"], []), Proposal(10, ["another effect"], [])])
async def test_a_higher_price_or_another_effect_needs_a_new_confirmation(later):
    purchase = Purchase()
    purchase.may_end.set()
    change = await Changes().propose("Buy", purchase)
    purchase.proposal = later
    assert (await confirmed(change, 1), purchase.paid) == ("proposed", [])
    with pytest.raises(Refusal):
        change.confirm(1)
    purchase.proposal = Proposal(9, later.effects, ["another date"])
    assert (await confirmed(change, 2), purchase.paid) == ("done", [9])
    with pytest.raises(Refusal):
        change.confirm(2)


async def test_a_running_change_is_neither_repeated_nor_forgotten():
    changes, purchase = Changes(), Purchase()
    running, idle = await changes.propose("Buy", purchase), await changes.propose("Buy", purchase)
    running.confirm(1)
    for _ in range(CHANGES_MAX):
        await changes.propose("Buy", purchase)
    for refused in (lambda: running.confirm(1), lambda: changes.forget(running.id), lambda: changes.named(idle.id)):
        with pytest.raises(Refusal):
            refused()
    purchase.may_end.set()
    await running.task
    assert ([each["lines"] for each in changes.confirmed()], purchase.paid) == ([["bought"]], [10])


async def test_a_failure_keeps_its_hint():
    async def failing(consent):
        consent.require(Proposal(0, [], []))
        raise UnavailableError("no ledger", hint="start it")

    change = await Changes().propose("Buy", failing)
    assert (await confirmed(change, 1), change.status["error"]) == ("failed", {"message": "no ledger", "hint": "start it"})


def test_a_removal_names_the_sites_that_it_affects():
    site = Site("blog", "k51", 60, 2, (Version(5, b"new", 1, 0), Version(4, b"old", 1, 0)), has_build_key=False)

    def effects(content, found=site):
        return " ".join(removal_effects(OwnSite("blog", [b"anchor"], [], found), [content]))

    assert "goes offline" in effects(b"new") and "version 4" in effects(b"old") and "address of blog" in effects(b"anchor")
    assert effects(b"other") == effects(b"other", NotFoundError("expired")) == ""
    assert "may depend" in effects(b"other", UnavailableError("no quorum"))
    assert retention_effects(site) == ["Version 4 leaves the history and may be deleted: blog keeps 2."]
