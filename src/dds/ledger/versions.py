"""The versions of the ledger's rules. Source: docs/spec/ledger.md, "Rules and their versions"."""

from enum import IntEnum


class Rules(IntEnum):
    """Compare against these. Records and messages keep a plain `int`, so that a version from the future still decodes."""

    V1 = 1  # the original rules
    V2 = 2  # signatures name the ledger; rent by rate; automatic renewal; no slashing for downtime; rosters; traffic fees
    V3 = 3  # repair and handover of shares
    V4 = 4  # node selection skips nodes that are probably offline
    V5 = 5  # archive shares are sealed and scanned
    V6 = 6  # sealing on request; possession proofs for witnesses
    V7 = 7  # heartbeats; repairs above the price; rollback recovery; sponsored reads; automatic tiering
    V8 = 8  # anchors without filler; revival of ended segments; widening; boosts; renewal budgets; hosts
    V9 = 9  # pins; earned votes; the fund; re-encoding in place; widening of rooms; shares rebuilt in an outage; absences
    V10 = 10  # payments from the account with their own terms; refunds to their source
    V11 = 11  # unreadable holders count as offline; witnesses abstain; no fine for an outage; a price that follows supply
