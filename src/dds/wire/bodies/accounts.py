"""Transactions of accounts, operators and nodes."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from dds.primitives.node_names import NAME_CHARS_MAX
from dds.wire.bodies.base import (
    ID,
    REGIONS_MAX,
    ROLES_MAX,
    Amount,
    Body,
    Bytes,
    Epoch,
    Label,
    NodeNumber,
    Signature,
)

# -- accounts ---------------------------------------------------------------------------------------------------------------


class Transfer(Body, frozen=True, tag=1):
    to: ID
    amount: Amount


# -- operators and their bonds ----------------------------------------------------------------------------------------------


class Bond(Body, frozen=True, tag=10):
    """Become an operator, add to its bond, or change its regions; an existing operator may add 0."""

    amount: Amount
    regions: Annotated[list[Label], Meta(max_length=REGIONS_MAX)]


class Unbond(Body, frozen=True, tag=11):
    """Start withdrawing bond. It stays slashable until the evidence window ends."""

    amount: Amount


class ReleaseBond(Body, frozen=True, tag=12):
    """Withdraw bond whose waiting period has ended."""


class FundPool(Body, frozen=True, tag=13):
    """Commit money to a node's collateral pool; the sender must be its operator."""

    node: NodeNumber
    amount: Amount


class DrainPool(Body, frozen=True, tag=14):
    """Withdraw collateral that no assignment has locked."""

    node: NodeNumber
    amount: Amount


# -- nodes ------------------------------------------------------------------------------------------------------------------


class RegisterNode(Body, frozen=True, tag=20):
    """`consent` is the node's signature over the operator's account under CONSENT_TAG, so nobody can claim another's node."""

    node_id: ID
    consent: Signature
    roles: Annotated[list[Label], Meta(min_length=1, max_length=ROLES_MAX)]  # strictly ascending
    region: Label
    subnet: Label
    capacity_bytes: Bytes
    payout: ID  # the account that receives its earnings
    ask_price: Amount  # per MiB-epoch
    term_epochs_max: Epoch
    pool: Amount  # into its collateral pool


class SetAsk(Body, frozen=True, tag=21):
    """Change a node's price, capacity and longest term. Sent by its operator or the node."""

    node: NodeNumber
    ask_price: Amount
    capacity_bytes: Bytes  # not less than it has already committed
    term_epochs_max: Epoch


class AnnounceAbsence(Body, frozen=True, tag=25):
    """A node may be offline from now on. Sent by its operator or the node; sending it again changes the end."""

    node: NodeNumber
    epochs: Epoch  # after the present one; 0: the absence ends now


class DeclareRebuild(Body, frozen=True, tag=27):
    """A node is rebuilding lost shares. Sent by its operator or the node, and repeated while it lasts."""

    node: NodeNumber
    is_finished: bool


class PauseIntake(Body, frozen=True, tag=26):
    """Stop or resume a node's selection for new shares. Its offer stays. Sent by its operator or the node."""

    node: NodeNumber
    is_paused: bool


class RetireNode(Body, frozen=True, tag=22):
    """Stop new assignments; the pool can be drained when the last one has ended."""

    node: NodeNumber


class CollectPay(Body, frozen=True, tag=24):
    """Transfer a node's earnings to its payout account. Sent by its operator or the node."""

    node: NodeNumber


class SetRoles(Body, frozen=True, tag=23):
    """Change a node's roles; it keeps its shares. Sent by its operator or the node."""

    node: NodeNumber
    roles: Annotated[list[Label], Meta(min_length=1, max_length=ROLES_MAX)]  # strictly ascending


class NameNode(Body, frozen=True, tag=28):
    """Set a node's public name, or remove it with an empty one. Sent by its operator or the node."""

    node: NodeNumber
    name: Annotated[str, Meta(max_length=NAME_CHARS_MAX)]


# -- rules ------------------------------------------------------------------------------------------------------------------


class AcceptRules(Body, frozen=True, tag=90):
    """An operator or one of its nodes declares support for the rules up to `version`. Enough support activates them."""

    version: Annotated[int, Meta(ge=1, le=1 << 16)]
