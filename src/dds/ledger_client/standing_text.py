"""Describes a node's standing on the ledger: vetting, uptime, bond, collateral and price.

The rules themselves are in dds.ledger (rules/standing.py, rules/weights.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dds.primitives.amounts import duration_text
from dds.primitives.ids import short_id
from dds.primitives.money import MILLION, short_tokens
from dds.primitives.text import counted
from dds.primitives.units import human_bytes
from dds.protocol.ledger_words import ask_text, node_text, percent_text, period_text, ppm_text
from dds.protocol.offer import bond_needed, is_pool_short, pool_to_add, token_argument
from dds.protocol.verdict import Check
from dds.runtime.dates import date_text

if TYPE_CHECKING:
    from dds.ledger.params import Params
    from dds.ledger.records import Node, Operator, Seat, Standing

REFUSING_SHOWN_PPM = 10_000  # a lower rate is a fading remnant, and not worth a warning
CLEARED_EPOCHS_MAX = 3  # until a probe has succeeded and its epoch has closed
HAND_OVER = "the node hands over its shares while it runs; to start now, run in its home: dds node leave"


def vetting_text(node: Node, standing: Standing | None, params: Params, epoch: int) -> str:
    """Return `vetted`, or the progress: `3 of 100 audits passed, at least 20 d to go`."""
    from dds.ledger.records import Standing
    from dds.ledger.rules.standing import is_vetted

    found = standing or Standing()
    if is_vetted(node, found, params, epoch):
        return "vetted"
    passed = min(found.passed, params.vetted_audits)
    left = node.registered_epoch + params.vetted_epochs - epoch
    return f"{passed} of {params.vetted_audits} audits passed" + (
        f", at least {period_text(left, params)} to go" if left > 0 else ""
    )


def uptime_ppm(standing: Standing | None, params: Params, epoch: int) -> tuple[int, int]:
    """Return the share of judged windows in which the node passed an audit (10^6 if none was judged), and their number."""
    from dds.ledger.records import Standing
    from dds.ledger.rules.standing import windows_seen

    passed, judged = windows_seen(standing or Standing(), params, epoch)
    return (passed * 1_000_000 // judged if judged else 1_000_000), judged


def is_leaving(node: Node) -> bool:
    """Return whether the node accepts no new data, because it has retired or is in a graceful exit."""
    from dds.ledger.records import NodeStatus

    return node.status == NodeStatus.RETIRING or (node.status == NodeStatus.ACTIVE and node.term_epochs_max == 0)


def standing_checks(
    node: Node,
    standing: Standing | None,
    operator: Operator | None,
    offered_bytes: int,
    params: Params,
    epoch: int,
    price: int,
    name: str = "",
) -> list[Check]:
    """Check a node's standing on the ledger. `offered_bytes` is the total of its operator's storage nodes."""
    if is_leaving(node):  # it takes no new data, so it needs no bond, pool or price
        return [_status(node, name), *_unreadable(standing, params), _score(standing, params)]
    return [
        _status(node, name),
        *_unreadable(standing, params),
        *_offline(standing, params, epoch),
        _vetting(node, standing, params, epoch),
        _score(standing, params),
        *_serving(standing),
        _uptime(standing, params, epoch),
        _bond(operator, offered_bytes, params, epoch),
        _pool(node, params, price),
        _ask(node, params, price),
    ]


def _status(node: Node, name: str) -> Check:
    from dds.ledger.records import NodeStatus

    text = f"{node_text(node, name)} of operator {short_id(node.operator)}, {counted(node.assignments, 'share')}"
    match NodeStatus(node.status):
        case NodeStatus.ACTIVE if is_leaving(node):
            todo = "check the progress with: dds node leave --status"
            return Check("ledger", "warn", f"{text}; the node is leaving and accepts no new data", todo)
        case NodeStatus.ACTIVE:
            return Check("ledger", "ok", text)
        case NodeStatus.RETIRING:
            todo = "withdraw its collateral: dds stake drain NODE all" if node.pool_free else ""
            if node.assignments:
                todo = f"keep it running: {HAND_OVER}"
            return Check("ledger", "warn", f"{text}; the node is leaving and accepts no new data", todo)
        case NodeStatus.FAULTED:
            todo = "once it holds no shares, reactivate it with: dds stake ask NODE --capacity SIZE"
            return Check("ledger", "fail", f"{text}; faulted: {node.fault_reason}", todo)


def _unreadable(standing: Standing | None, params: Params) -> list[Check]:
    if standing is None or not is_found_unreadable(standing):
        return []
    text = (
        f"most witnesses could not read from the node for {period_text(standing.unreadable, params)}, so it counts as offline: "
        f"it is not paid, and its shares can be reassigned after {period_text(params.down_epochs, params)}"
    )
    todo = (
        "let readers reach it: open its TCP port or set use_relays = true, check its advertised address, and keep "
        f"read_debt_bytes_max above 0; this clears within {period_text(CLEARED_EPOCHS_MAX, params)} after that"
    )
    return [Check("readable", "fail", text, todo)]


def is_found_unreadable(standing: Standing | None) -> bool:
    from dds.ledger.rules.standing import is_unreadable

    return standing is not None and is_unreadable(standing)


def _offline(standing: Standing | None, params: Params, epoch: int) -> list[Check]:
    from dds.ledger.rules.standing import is_offline

    if standing is not None and standing.absence is not None:
        if standing.absence.end_epoch <= epoch:
            return [Check("absence", "warn", "its absence is over; it gets new data after its next audits", "keep it running")]
        if standing.absence.rebuild_limit:
            until_ms = params.genesis_ms + standing.absence.rebuild_limit * params.epoch_ms
            text = f"a rebuild is declared: until {date_text(until_ms)}, missing shares cost pay but no collateral"
            return [Check("absence", "warn", text, "keep the node running until this is done", {"until_ms": until_ms})]
        until_ms = params.genesis_ms + standing.absence.end_epoch * params.epoch_ms
        text = f"an absence is announced until {date_text(until_ms)}; the node gets no new data until it is back"
        return [Check("absence", "warn", text, "if you are back early, run: dds node away --end", {"until_ms": until_ms})]
    if standing is None or not is_offline(standing, params) or is_found_unreadable(standing):
        return []
    text = (
        f"the ledger marked the node offline after {period_text(standing.silent, params)} without a heartbeat or passed audit"
    )
    return [Check("online", "fail", text, "keep it running: it is selected again after its next heartbeat or passed audit")]


def seat_checks(node: Node, seat: Seat | None, params: Params, epoch: int) -> list[Check]:
    """Report a witness that has lost its seat."""
    from dds.ledger.rules.seats import WITNESS_ROLE, is_unseated

    if seat is None or WITNESS_ROLE not in node.roles or not is_unseated(seat, params):
        return []
    when = f"in {period_text(seat.barred_until - epoch, params)}" if seat.barred_until > epoch else "with its next heartbeat"
    todo = f"keep it running and check node.log; it regains its seat {when}"
    return [Check("seat", "warn", "the node stopped reporting as a witness and is excluded from committees", todo)]


def _vetting(node: Node, standing: Standing | None, params: Params, epoch: int) -> Check:
    text = vetting_text(node, standing, params, epoch)
    if text == "vetted":
        return Check("vetting", "ok", text)
    share = ppm_text(params.unvetted_share_ppm)
    found = f"the node is new and still being vetted: {text}; until then, new nodes together receive {share} of new data"
    return Check("vetting", "warn", found, "keep it running")


def _score(standing: Standing | None, params: Params) -> Check:
    from dds.ledger.records import Standing
    from dds.ledger.rules.standing import score_ppm

    found = standing or Standing()
    text = f"{percent_text(score_ppm(found, params))}; passed {found.passed:,} of {found.judged:,} audits"
    if found.missed_in_row:
        todo = "check that the node is reachable and its disk is fast enough; see node.log"
        return Check("score", "warn", f"audits: {found.missed_in_row} missed in a row; score {text}", todo)
    return Check("score", "ok", text)


def serving_text(standing: Standing | None) -> str:
    """Describe the serving score and its effect on the node."""
    from dds.ledger.rules.serving import serving_ppm

    if standing is None or not standing.refusing_ppm:
        return "100 %; no majority of the witnesses has reported refused reads"
    score = serving_ppm(standing)
    less = 100 - 100 * score * score // MILLION**2
    return f"witnesses could not read from the node lately, so it gets about {less} % less new data"


def _serving(standing: Standing | None) -> list[Check]:
    if standing is None or standing.refusing_ppm < REFUSING_SHOWN_PPM or is_found_unreadable(standing):
        return []
    todo = "check that readers can reach it, and that read_debt_bytes_max is not 0; the score recovers within days"
    return [Check("serving", "warn", serving_text(standing), todo)]


def _uptime(standing: Standing | None, params: Params, epoch: int) -> Check:
    from dds.ledger.rules.absence import suspended_until

    share, judged = uptime_ppm(standing, params, epoch)
    least, window = ppm_text(params.downtime_suspend_ppm), duration_text(params.downtime_window_epochs * params.epoch_ms)
    text = f"online in {percent_text(share)} of its last {counted(judged, 'period')} of {window}; minimum {least}"
    if standing is None or share >= params.downtime_suspend_ppm:
        return Check("uptime", "ok", text if judged else "no downtime so far")
    until_ms = params.genesis_ms + suspended_until(standing, params, epoch) * params.epoch_ms
    found = f"suspended: no new data until {date_text(until_ms)}, because it was {text}"
    return Check("uptime", "fail", found, "keep it running: the suspension ends by itself", {"until_ms": until_ms})


def _bond(operator: Operator | None, offered_bytes: int, params: Params, epoch: int) -> Check:
    if operator is None or operator.bond == 0:
        return Check(
            "bond", "fail", "the operator has no bond, so the node is never selected", "dds stake bond AMOUNT --region NAME"
        )
    if operator.jailed_until > epoch:
        left = period_text(operator.jailed_until - epoch, params)
        return Check(
            "bond",
            "fail",
            f"after a penalty, the operator is jailed: its nodes get no new data for another {left}",
            "wait; to see why, run: dds explain ACCOUNT",
        )
    need = bond_needed(params, offered_bytes)
    text = f"{short_tokens(operator.bond)} bonded, {short_tokens(need, up=True)} required for {human_bytes(offered_bytes)}"
    if operator.bond < need:
        return Check(
            "bond",
            "warn",
            f"{text}; the node is selected proportionally less often",
            f"offer less space, or add to the bond: dds stake bond {token_argument(need - operator.bond)}",
        )
    return Check("bond", "ok", text)


def _pool(node: Node, params: Params, price: int) -> Check:
    from dds.ledger.rent import collateral

    text = f"{short_tokens(node.pool_free)} free, {short_tokens(node.pool_locked)} locked for shares"
    amount = pool_to_add(params, node, node.capacity_bytes, price)
    fund = f"dds stake fund {node.number} {token_argument(amount) if amount else 'AMOUNT'}"
    if node.pool_free == 0:
        return Check("pool", "fail", f"{text}; new shares need free collateral", fund)
    if is_pool_short(params, node, price):
        room = node.capacity_bytes - node.promised_bytes
        need = collateral(params, room, price)
        found = f"{text}; that covers {human_bytes(room * node.pool_free // need)} of the {human_bytes(room)} that is unused"
        return Check("pool", "warn", found, f"offer less space, or add collateral: {fund}")
    if amount:
        advice = f"that suffices at today's price; for a higher one, add collateral: {fund}"
        return Check("pool", "ok", text, advice, {"is_advice": True})
    return Check("pool", "ok", text)


def _ask(node: Node, params: Params, price: int) -> Check:
    from dds.ledger.rules.supply_price import empty_ask

    text = f"the node asks {ask_text(node.ask_price, params)}; the market pays {ask_text(price, params)}"
    if empty_ask(node) > price:
        return Check(
            "ask",
            "warn",
            text,
            "it gets new data only where others do not suffice; to lower its price: dds node set --price 'AMOUNT ECHO'",
        )
    return Check("ask", "ok", text)
