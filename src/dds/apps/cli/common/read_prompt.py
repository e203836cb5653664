"""Shows the quote for a read beyond the free allowance, and asks whether to pay."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING

from dds.apps.cli.common.session import Session

if TYPE_CHECKING:
    from dds.client.payment.read_quoter import ReadConsent
    from dds.protocol.read_quote import ReadQuote


def read_prompt(session: Session, *, yes: bool) -> ReadConsent:
    from dds.client.payment.read_quoter import ReadConsent

    def confirm(quote: ReadQuote) -> bool:
        if yes:
            session.say(str(quote))
            return True
        # The fork server is outside the shell's job control, and could take input that is meant for another program.
        if session.json or Session.is_warm or not sys.stdin.isatty():
            return False
        from dds.apps.cli.common.asking import ask_yes

        replace(session, quiet=False).say(str(quote))
        return ask_yes("Pay for it?")

    return ReadConsent(confirm)
