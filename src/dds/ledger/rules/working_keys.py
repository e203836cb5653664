"""A root adds and revokes working keys, and passes what they had to their heirs.

Nothing that a key has done may make its revocation fail. key_powers.py limits the key until then.
Source: docs/spec/ledger.md, "Working keys".
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from dds.ledger import money, rent, rules_11
from dds.ledger.faults import require, require_ascending
from dds.ledger.heirs import is_frozen, last_heir
from dds.ledger.key_records import KeyRing, Predecessors, WorkingKey
from dds.ledger.notice import expired_epochs, notice_epochs, staying
from dds.ledger.pins import pins_of, with_pins
from dds.ledger.records import (
    ACCOUNTS,
    CONTRACTS,
    DEPOSITS,
    ENDED,
    ENDOWMENTS,
    KEY_RINGS,
    MOVE_BUDGETS,
    NOTICES,
    OPERATORS,
    PREDECESSORS,
    RENEWAL_BUDGETS,
    SEGMENTS,
    WORKING_KEYS,
    Account,
    Contract,
    Course,
    RenewalBudget,
    Segment,
    SponsorEntry,
    Table,
    V,
    contract_id,
)
from dds.ledger.rules.endowments import give_back
from dds.ledger.rules.funding import count_sponsored, find_contract
from dds.ledger.rules.holding import touch
from dds.ledger.rules.key_settings import set_back
from dds.ledger.rules.rates import keep, missing_rent
from dds.ledger.rules.reservations import sweep
from dds.ledger.rules.sponsors import publishers_of
from dds.ledger.rules.tiering import withdrawn
from dds.ledger.rules.voters import name_signers
from dds.ledger.state import State
from dds.primitives.keys import verify_tagged
from dds.wire.ledger import KEY_CONSENT_TAG, AddKey, MoveSegments, RevokeKey, Tx

KEYS_MAX: Final = 1024  # of one root, revoked ones included


def add_key(state: State, tx: Tx, body: AddKey) -> None:
    account = body.account
    if (known := state.find(WORKING_KEYS, account)) is not None:
        require(known.root == tx.sender, "key-taken", "the key belongs to another root")
        return
    has_consent = any(verify_tagged(account, body.consent, KEY_CONSENT_TAG, name, tx.sender) for name in state.signed_networks)
    require(has_consent, "no-consent", "the key's signature over the root's account is invalid")
    is_root = account == tx.sender or state.find(KEY_RINGS, account) is not None
    has_stake = state.find(OPERATORS, account) is not None or state.node_number(account) is not None
    require(not is_root and not has_stake, "key-taken", "a root, an operator or a node cannot become a working key")
    ring = state.find(KEY_RINGS, tx.sender) or KeyRing()
    require(len(ring.keys) < KEYS_MAX, "too-many-keys", f"a root may have at most {KEYS_MAX} keys")
    state.put(KEY_RINGS, tx.sender, replace(ring, keys=(*ring.keys, account)))
    state.put(WORKING_KEYS, account, WorkingKey(tx.sender, body.name, body.salt, state.epoch, state.epoch))
    state.put(ACCOUNTS, account, state.find(ACCOUNTS, account) or Account())
    if (notice := state.find(NOTICES, tx.sender)) is not None:
        state.put(NOTICES, account, notice)
    state.emit("key-added", account=account, detail=body.name)


def revoke_key(state: State, tx: Tx, body: RevokeKey) -> None:
    account = body.account
    _require_own(state, tx.sender, account, body.heir)
    key = state.find(WORKING_KEYS, account)
    if last_heir(state, account) == account:
        if key is not None and body.since_ms is not None:
            set_back(state, account, key, body.since_ms)
            state.put(WORKING_KEYS, account, replace(key, stolen_epoch=max(0, state.params.epoch_of(body.since_ms))))
        _name_heir(state, tx.sender, account, body.heir)
    heir = _heir(state, account, body.heir)
    changed = [each.entry[1:] for each in (key.changes if key else ()) if each.entry[:1] == CONTRACTS.prefix]
    for identifier in dict.fromkeys([*(contract_id(account, name) for name in body.classes), *changed]):
        if state.find(CONTRACTS, identifier) is not None:
            _pass_contract(state, identifier, heir)
    if body.passes_budget:
        _pass_entry(state, RENEWAL_BUDGETS, account, heir)
    else:
        state.put(RENEWAL_BUDGETS, account, RenewalBudget())
    _pass_entry(state, MOVE_BUDGETS, account, heir, "pool", "spent", "moves")
    if (deposit := state.find(DEPOSITS, account)) is not None:  # a withdrawal must not take over the heir's earlier date
        state.put(DEPOSITS, account, replace(deposit, amount=deposit.amount + deposit.leaving, leaving=0, release_epoch=0))
    _pass_entry(state, DEPOSITS, account, heir, "amount")
    balance = money.balance(state, account)
    money.debit(state, account, balance, "sent", detail="to the key that replaces it")
    money.credit(state, heir, balance, "received", detail="from the key that it replaces")


def _require_own(state: State, root: bytes, account: bytes, heir: bytes) -> None:
    own = {root, *(state.find(KEY_RINGS, root) or KeyRing()).keys}
    require({account, heir} <= own, "not-the-root", "the account and its heir must be the sender or its working keys")
    require(account != heir, "bad-heir", "a key cannot replace itself")


def _heir(state: State, account: bytes, named: bytes) -> bytes:
    heir = last_heir(state, account)
    require(heir != account, "not-revoked", "revoke the key first")
    require(heir == last_heir(state, named), "bad-heir", "another key has already replaced this one")
    return heir


def _name_heir(state: State, root: bytes, account: bytes, heir: bytes) -> None:
    require(not is_frozen(state, heir), "bad-heir", "a revoked key cannot replace another")
    ring = state.get(KEY_RINGS, root, "not-the-root", "root")
    if last_heir(state, heir) == account:  # the root takes its place back; heirs must never form a circle
        state.put(KEY_RINGS, root, replace(ring, heir=b""))
    if (key := state.find(WORKING_KEYS, account)) is None:
        state.put(KEY_RINGS, root, replace(ring, heir=heir))
    else:
        state.put(WORKING_KEYS, account, replace(key, revoked_epoch=state.epoch, heir=heir, changes=()))
    heir = last_heir(state, heir)
    own, inherited = (each or Predecessors() for each in state.find_all(PREDECESSORS, [heir, account]))
    state.put(PREDECESSORS, heir, Predecessors(tuple(dict.fromkeys((*own.accounts, *inherited.accounts, account)))))
    state.delete(PREDECESSORS, account)
    for name in (*inherited.accounts, account):
        if (operator := state.find(OPERATORS, name)) is not None and (operator.bond or operator.nodes):
            name_signers(state, name)
    notice = state.find(NOTICES, account)
    if notice is not None and notice.epochs > notice_epochs(state.params, state.find(NOTICES, heir), state.epoch):
        state.put(NOTICES, heir, notice)
    state.emit("key-replaced", account=account, detail=f"by {heir.hex()[:16]}")


def _pass_entry(state: State, table: Table[V], source: bytes, target: bytes, *summed: str) -> None:
    """If the target has an entry, only the `summed` fields are added to it."""
    if (entry := state.find(table, source)) is None:
        return
    if (own := state.find(table, target)) is not None:
        entry = replace(own, **{name: getattr(own, name) + getattr(entry, name) for name in summed})
    state.put(table, target, entry)
    state.delete(table, source)


def _pass_contract(state: State, source: bytes, heir: bytes) -> bytes:
    """Move the escrow and the endowment to the heir's contract of that class, and return its id."""
    give_back(state, source)
    old = sweep(state, source, even_open=True)
    target = contract_id(heir, old.class_name)
    new = _opened(state, target, old, heir)
    amount = max(0, old.withdrawable)
    state.put(CONTRACTS, source, replace(old, escrow=old.escrow - amount))
    state.put(CONTRACTS, target, replace(new, escrow=new.escrow + amount, widest_m=max(new.widest_m, old.widest_m)))
    _pass_entry(state, ENDOWMENTS, source, target, "pool", "given", "spent")
    for contract in (source, target) if amount else ():
        state.emit("escrow-passed", contract=contract, amount=amount)
    return target


def _opened(state: State, identifier: bytes, model: Contract, heir: bytes) -> Contract:
    """A contract that the heir already has keeps its terms."""
    if (own := state.find(CONTRACTS, identifier)) is None:
        state.emit("contract-opened", account=heir, contract=identifier, detail=model.class_name)
        new = Contract(heir, model.class_name, model.k, model.m, model.term_epochs, model.price_max, opened_epoch=state.epoch)
        return replace(new, renews=model.renews and (model.cancelled_epoch < 0 or not rules_11.hold(state)))
    return own if own.cancelled_epoch < 0 else replace(sweep(state, identifier, even_open=True), cancelled_epoch=-1)


def move_segments(state: State, tx: Tx, body: MoveSegments) -> None:
    """It skips whatever is not the account's, so a repetition cannot undo what the heir has done since."""
    require_ascending(body.segments, "segments")
    _require_own(state, tx.sender, body.account, body.heir)
    body = replace(body, heir=_heir(state, body.account, body.heir))
    for segment_id in body.segments:
        if state.find(SEGMENTS, segment_id) is not None:
            segment = _with_sponsors(state, body, segment_id, touch(state, segment_id))
            keep(state, segment_id, _with_lapses(state, body, segment))
        if (ended := state.find(ENDED, segment_id)) and (last := _with_lapses(state, body, ended.segment)) != ended.segment:
            state.put(ENDED, segment_id, replace(ended, segment=last, is_removed=ended.is_removed and not body.take_back))


def _with_sponsors(state: State, body: MoveSegments, segment_id: bytes, segment: Segment) -> Segment:
    """Each sponsorship changes in place, so a full list of sponsors is no obstacle."""
    sponsoring = publishers_of(state, segment)
    if body.account not in sponsoring:
        return segment
    sponsors = list(segment.sponsors)
    for at, entry in enumerate(segment.sponsors):
        old = find_contract(state, entry.contract)
        if old.publisher != body.account:
            continue
        target = _pass_contract(state, entry.contract, body.heir)
        while any(each.contract == target for each in sponsors):  # merging two would cost money, or one's prepaid time
            target = contract_id(target, old.class_name)
            state.put(CONTRACTS, target, _opened(state, target, old, body.heir))
        size = rent.sponsored_bytes(segment.stripes, entry.stripes)
        count_sponsored(state, entry.contract, -1, -size)
        count_sponsored(state, target, 1, size)
        sponsors[at] = replace(_taken_back(segment, entry) if body.take_back else entry, contract=target)
        if _is_padding(state, body, segment, entry, sponsors[:at]):  # it runs out, or each copy would cost the heir fees
            sponsors[at] = replace(sponsors[at], course=int(Course.LEAVING), has_notice=True)
        if segment.tiering is not None and segment.tiering.contract == entry.contract:
            consent = replace(segment.tiering, contract=target)  # a thief's may name other bytes
            segment = replace(segment, tiering=withdrawn(consent, state.epoch) if is_frozen(state, body.account) else consent)
        state.emit("sponsorship-passed", contract=target, segment=segment_id)
    # A revoked key's pins go: no catalog knows a thief's, so the heir could never release the segment.
    pinning = [each for each in (body.heir, body.account) if each in sponsoring and not is_frozen(state, each)]
    pins = [pin for each in pinning for pin in pins_of(segment, each)]
    return with_pins(replace(segment, sponsors=tuple(sponsors)), body.heir, pins, sponsoring - {body.account})


def _is_padding(state: State, body: MoveSegments, segment: Segment, entry: SponsorEntry, older: list[SponsorEntry]) -> bool:
    """Whether it began after a theft, and adds no stripe to those that the heir keeps anyway."""
    key = state.find(WORKING_KEYS, body.account)
    added = entry.stripes
    for each in older:
        if each.course != Course.LEAVING and find_contract(state, each.contract).publisher == body.heir:
            added &= ~each.stripes
    return not added and key is not None and 0 <= key.stolen_epoch < entry.start_epoch + state.epoch - segment.charged


def _taken_back(segment: Segment, entry: SponsorEntry) -> SponsorEntry:
    """Money is missing only if the account spent it on seals before it was a working key."""
    if not entry.has_notice:
        return entry
    return staying(entry, entry.end_epoch if missing_rent(segment, entry, entry.prepaid_end) else entry.prepaid_end)


def _with_lapses(state: State, body: MoveSegments, segment: Segment) -> Segment:
    """What is taken back after its end counts as expired, which leaves the heir time to revive it."""
    lapses = list(segment.lapses)
    for at, lapse in enumerate(lapses):
        if lapse.publisher == body.account:
            if body.take_back and lapse.is_final and lapse.until_epoch > state.epoch:
                until = max(lapse.until_epoch, state.epoch + expired_epochs(state.params))
                lapse = replace(lapse, until_epoch=until, is_final=False)
            lapses[at] = replace(lapse, publisher=body.heir)
    return replace(segment, lapses=tuple(lapses))
