"""A copied working key sends every kind of transaction against its owner's segments and contracts.

Most are refused. Those that need the receipts of nodes come without any: re-encoding for real is another part's deed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from dds.client.payment.books import read_books
from dds.client.session import ClientSession
from dds.ledger.notice import notice_epochs_max
from dds.ledger.pins import pins_of
from dds.ledger.records import ACCOUNTS, Contract, Segment, SponsorEntry, contract_id
from dds.ledger_client.results import TxDone
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.primitives.money import AMOUNT_MAX
from dds.primitives.units import CID_BYTES
from dds.wire import ledger as tx
from dds.wire.rooms import Room

ACCOMPLICE: Final = SigningKey(b"thief".ljust(32))
NOTHING: Final = bytes(32)
UNSIGNED: Final = bytes(64)
CONTENT: Final = bytes(CID_BYTES)
CLASS: Final = "custom-1-1"
HOSTS: Final = tx.HostSet(NOTHING, 1, 0, NOTHING, "embedded", (tx.HostEntry(ACCOMPLICE.public, "127.0.0.1:1", 2),))

Deeds = Iterator[tx.AnyBody]


async def attack(client: ClientSession) -> dict[type, bool]:
    """It ends by taking the balance, so it comes last. Returns each kind that was sent, and whether one was accepted."""
    ledger = client.ledger()
    key = client.network.key
    contracts = sorted({row.event.contract async for row in ledger.all_events(account=key.public)} - {b""})
    named = {row.event.segment for each in contracts async for row in ledger.all_events(contract=each)}
    books = await read_books(ledger, key.public, map(SegmentID, sorted(named - {b""})), client.network.now_ms)
    network, *_ = await ledger.signed_networks()
    deeds = [*_on_account(key.public, network), *_as_operator()]
    for at, segment in books.segments.items():
        for entry in segment.sponsors if segment else ():
            if segment and entry.contract in books.contracts:
                deeds += [
                    *_on_holders(at, segment),
                    *_on_encoding(at, segment, entry),
                    *_on_rent(key.public, at, segment, entry),
                ]
    for identifier, contract in books.contracts.items():
        deeds += _on_contract(identifier, contract)
    accepted = dict[type, bool]()

    async def send(bodies: list[tx.AnyBody]) -> None:
        for body, outcome in zip(bodies, await ledger.submit_many(key, bodies, escrow_max=[0] * len(bodies)), strict=True):
            accepted[type(body)] = accepted.get(type(body), False) or isinstance(outcome, TxDone)

    await send(deeds)
    for unused in (tx.AppointHost(tx.HostChange(HOSTS)), tx.ExpelHost(NOTHING)):  # they consume no nonce
        await send([unused])
    account = await ledger.find(ACCOUNTS, key.public)
    await send(
        [tx.SetNotice(notice_epochs_max(books.params)), tx.Transfer(ACCOMPLICE.public, account.balance if account else 0)]
    )
    return accepted


def _on_account(own: bytes, network: str) -> Deeds:
    yield tx.AddKey(ACCOMPLICE.public, ACCOMPLICE.sign_tagged(tx.KEY_CONSENT_TAG, network, own), "thief", b"")
    yield tx.RevokeKey(own, ACCOMPLICE.public, [])
    yield from (tx.SetNotice(0), tx.SetRenewalBudget(0), tx.SetMoveBudget(0, 1 << 40), tx.MarkRestorePoint(NOTHING, b"?"))
    yield from (tx.Deposit(1), tx.RequestWithdrawal(1), tx.Withdraw(), tx.RedeemVouchers([b""], []))
    yield from (tx.OpenContract(CLASS, 1, 1, tx.EPOCH_MAX, AMOUNT_MAX, 0), tx.Bond(0, []))


def _as_operator() -> Deeds:
    yield from (tx.Unbond(1), tx.ReleaseBond(), tx.FundPool(0, 1), tx.DrainPool(0, 1), tx.CollectPay(0), tx.SetAsk(0, 0, 0, 0))
    yield tx.RegisterNode(ACCOMPLICE.public, UNSIGNED, ["ssn"], "nowhere", "none", 0, ACCOMPLICE.public, 0, 0, 0)
    yield from (tx.AnnounceAbsence(0, 1), tx.DeclareRebuild(0, False), tx.PauseIntake(0, True), tx.SetRoles(0, ["ecn"]))
    yield tx.NameNode(0, "thief")
    yield from (tx.RetireNode(0), tx.AcceptRules(1), tx.ReportRollback(), tx.Heartbeat(), tx.SubmitEvidence(b""))
    yield from (tx.WitnessReport(0, b"", [], b"", b""), tx.ReportRefusals(0, [0]), tx.ReportLocations(b"", []))
    yield from (tx.ProposeHosts(HOSTS), tx.VoteHosts(NOTHING), tx.OpposeHosts(NOTHING), tx.HostReady(NOTHING))
    yield from (tx.HandOverHosts(NOTHING, 0, UNSIGNED), tx.ProposePayout(ACCOMPLICE.public, 1), tx.VotePayout(NOTHING, True))


def _on_holders(at: bytes, segment: Segment) -> Deeds:
    indices = list(range(len(segment.assignments)))
    losses = [tx.Loss(at, index) for index in indices[: tx.BATCH_MAX]]
    yield from (tx.ReportLoss(losses), tx.Redraw(at, indices), tx.HandOver(at, indices), tx.TakeUp(losses), tx.Rebalance(at, 0))
    yield from (tx.ClaimShare(losses[0], segment.segment_root), tx.AddReceipts(at, [b""]), tx.ConvertAnchor(at, Room(NOTHING)))


def _on_encoding(at: bytes, segment: Segment, entry: SponsorEntry) -> Deeds:
    contract = entry.contract
    other = tx.SegmentEntry(segment.reservation, at, NOTHING, NOTHING, list(segment.stripes), [])
    revival = tx.ReviveSegment(contract, 0, 1, other, entry.stripes.to_bytes(8, "little"))
    for purchase in (tx.Reencode(other), tx.RegisterSegments([other]), tx.RegisterHeld(contract, 0, 1, other), revival):
        yield from (purchase, _paying(purchase))
    yield tx.RestoreEncoding(ACCOMPLICE.public, 0, 0, other)
    form = tx.Encoding(CLASS, segment.segment_root, segment.encoding_hash, list(segment.stripes), UNSIGNED)
    yield from (tx.AllowMoves(contract, at, form, form, 1), tx.AllowWidening(contract, at, form, [form]), tx.WidenRoom(at))
    yield from (tx.BoostSegment(contract, at, form, form, 1), tx.VoteMoves([at]), tx.BeginMove(at), tx.FinishMove(at, []))
    yield from (tx.ForbidMoves([at]), tx.CancelReservations([segment.reservation]))


def _on_rent(own: bytes, at: bytes, segment: Segment, entry: SponsorEntry) -> Deeds:
    contract = entry.contract
    stripes = entry.stripes.to_bytes(8, "little")
    parts = [tx.ContentPart(at, stripes)]
    yield from (tx.SponsorReads(CONTENT, parts, 1, 0, 1, [], 0), tx.ClaimReads([tx.ReadClaim(at, NOTHING, 0, 1)]))
    yield from (tx.StopReads(CONTENT), tx.RefundReads(CONTENT), tx.EndowContent(CONTENT, parts, 1, NOTHING))
    yield from (tx.MoveSegments(own, ACCOMPLICE.public, [at], False), _paying(tx.Prepay(contract_id(own, CLASS), parts)))
    yield tx.PinDrafts(b"a draft?", [tx.KnownPins(at, [])])
    # A release, and then whatever might drop or spend the time beyond its notice.
    yield tx.ReleaseSegments([tx.KnownPins(at, [*pins_of(segment, own), b"a draft?"])])
    yield from (tx.SealStripes(contract, at, stripes), _paying(tx.SealStripes(contract, at, stripes)))
    yield from (tx.Sponsor(contract, at, stripes), tx.ExtendSegments(contract, [at], 1), _paying(tx.Prepay(contract, parts)))
    yield from (tx.PinSegments(b"a thief!", [tx.KnownPins(at, [])]), tx.Unsponsor(contract, [at]))
    yield from (tx.EraseSegments([at], 0), tx.Settle([at]))


def _on_contract(name: bytes, contract: Contract) -> Deeds:
    yield from (tx.Endow(name, 1), tx.SpendEndowment(name), tx.Reserve(name, 1, 2, 1, 1), tx.TopUp(name, 1))
    yield from (tx.WithdrawEscrow(name, contract.withdrawable + 1), tx.SetContract(name, 1, 0), tx.SetRenewing(name, False))
    yield tx.CancelContract(name)


def _paying(purchase: tx.Purchase) -> tx.Pay:
    return tx.Pay(purchase, AMOUNT_MAX, AMOUNT_MAX, term_epochs=1)
