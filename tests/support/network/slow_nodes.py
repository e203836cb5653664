"""For tests in which a node is either alive or killed, and which count holders or repairs exactly.

A client takes a node that is silent for some seconds for lost, and a busy machine starves nodes for as long. A killed node
refuses connections, so it is found out without any timeout.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from dds.protocol.upload import SegmentUpload
from dds.transport import client
from dds.transport.flow import stall_timeout
from dds.transport.limits import ClientLimits
from tests.support.patience import HANG_S

if TYPE_CHECKING:
    import pytest

VARIABLE = "DDS_TESTS_WAIT_FOR_SLOW_NODES"


def wait_for_slow_nodes(patch: pytest.MonkeyPatch) -> None:
    """Clients in this process, and commands that `warm_dds` runs, give no node up for being late. Daemons are unchanged."""
    patch.setenv(VARIABLE, "1")
    _wait(patch.setattr)


def wait_if_the_test_does() -> None:
    """In the process of a command."""
    if VARIABLE in os.environ:
        _wait(setattr)


def _wait(change: Callable[[object, str, object], None]) -> None:
    change(client, "ClientLimits", partial(ClientLimits, connect_timeout_s=HANG_S))
    change(client, "stall_timeout", lambda _timeout_s, *progress: stall_timeout(HANG_S, *progress))
    change(SegmentUpload, "_straggles", lambda *_: False)
