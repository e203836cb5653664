"""The offers of `dds setup` that concern keys: the key backup and the working key. Source: docs/manual/keys.md."""

from __future__ import annotations

import os
import shlex
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Final

import typer

from dds.apps.cli.admin.key import write_backup
from dds.apps.cli.admin.setup_offer import Standing
from dds.apps.cli.admin.working_keys import move_to_working_key, require_outside
from dds.apps.cli.common import exits
from dds.apps.cli.common.asking import ask_text, ask_yes
from dds.apps.cli.common.passphrases import checked_passphrase, generated_passphrase
from dds.apps.cli.common.root_key import root_key
from dds.apps.cli.common.session import Session, command_hint, run_async
from dds.apps.cli.content.catalog import after_backup
from dds.primitives.errors import DDSError, InputError

if TYPE_CHECKING:
    from dds.storage.homes.backup_note import BackupNote

FILE_STEM: Final = "dds-keys-{network}"


class KeyBackup:
    name = "key backup"

    def __init__(self, session: Session) -> None:
        self.session = session
        self.home = session.open_home()
        self.passphrase = ""  # of the noted file, if this run has written that, or the owner has typed it back
        self._has_told = False

    @property
    def note(self) -> BackupNote | None:
        from dds.storage.homes.backup_note import read_backup_note

        return read_backup_note(self.home)

    def examine(self) -> Standing | None:
        from dds.client.checks.safeguards import keys_to_back_up
        from dds.storage.homes.build_home import build_site_of
        from dds.storage.homes.working_key import working_key_of

        if build_site_of(self.home):
            return None
        todo = f"run: {command_hint('key backup FILE', self.session)}"
        self.home.identity()  # a devnet's home may have none yet
        if not self.home.is_backed_up():
            return Standing("missing", "none", todo)
        if working_key_of(self.home) is None and (lacking := keys_to_back_up(self.home)):
            return Standing("missing", f"the last one lacks {', '.join(lacking)}", todo)
        if (note := self.note) is None:
            return Standing("done", "made")
        if note.is_only_here or note.lacks_copy:
            return Standing("later", f"{note.file}, which may exist only on this machine")
        return Standing("done", str(note.file))

    def make(self) -> None:
        self.session.say("Your keys own your tokens and open your private content. If they are lost, nobody can reset them.")
        if ask_yes("Make an encrypted key backup?", default=True):
            self.write()

    def write(self) -> None:
        file = self._ask_for_file()
        chosen = self._ask_for_passphrase()
        kept = "" if (note := self.note) is None else note.passphrase  # its owner may have written it down already
        passphrase = chosen or kept or generated_passphrase()
        write_backup(self.home, file, passphrase, is_generated=not chosen, is_uncopied=bool(chosen))
        self.passphrase, self._has_told = passphrase, False
        self.session.say(f"wrote {file}")
        after_backup(self.session)

    def _ask_for_file(self) -> Path:
        default = self._unused_file(Path(os.path.expanduser("~")))
        while True:
            typed = ask_text("Where? A USB stick or a synchronized folder is best", str(default))
            file = Path(os.path.abspath(os.path.expanduser(typed))) if typed else default
            file = self._unused_file(file) if os.path.isdir(file) else file
            try:
                require_outside(self.home, file)
                if os.path.lexists(file):
                    raise InputError(f"{file} already exists")
                if not (os.path.isdir(file.parent) and os.access(file.parent, os.W_OK)):
                    raise InputError(f"{file.parent} is not a directory that you can write to")
            except InputError as error:
                self.session.say(f"{error.message}; choose another place")
            else:
                return file

    def _unused_file(self, directory: Path) -> Path:
        stem = FILE_STEM.format(network=self.home.client_config().network)
        files = (directory / (f"{stem}.age" if number == 1 else f"{stem}-{number}.age") for number in count(1))
        return next(each for each in files if not os.path.lexists(each))

    def _ask_for_passphrase(self) -> str:
        """Empty if one is to be generated."""
        while typed := ask_text("Its passphrase", "make one for me", is_secret=True):
            try:
                chosen = checked_passphrase(typed.encode(errors="surrogateescape"))
            except InputError as error:
                self.session.say("; ".join(filter(None, (error.message, error.hint))))
                continue
            if ask_text("The same again", "start over", is_secret=True) == typed:
                return chosen
            self.session.say("the two passphrases differ")
        return ""

    def tell_what_to_keep(self) -> None:
        """For a new backup, and for one whose copy has not been confirmed."""
        from dds.runtime.services import ledger_service

        if (note := self.note) is None or not (self.passphrase or note.is_only_here or note.lacks_copy) or self._has_told:
            return
        self._has_told = True
        ledger = ledger_service(self.home)
        lines = [
            "",
            "A key backup that is lost with this machine saves nothing. Two things only you can do:",
            f"  1. Copy {note.file} to another machine or a USB stick, or mail it to yourself.",
            f"  2. Write down its passphrase: {note.passphrase}" if note.passphrase else "  2. Keep its passphrase elsewhere.",
            "If this machine is lost, install DDS on another one, bring the file there, and run:",
            *(["  dds network join INVITATION --yes   # an invitation from any member"] if ledger.exists else []),
            f"  dds key restore {shlex.quote(note.file.name)}" + " --replace" * ledger.exists,
            "  dds get --all restored",
            *(["The nodes keep copies of the ledger. 'dds status' then tells you how to rebuild it."] if ledger.exists else []),
        ]
        for line in lines:
            self.session.say(line)

    def hand_over(self) -> bool:
        """Forget a generated passphrase, but only once its owner has shown that they have it. Returns whether none is kept."""
        from dds.storage.homes.backup_note import confirm_copy, forget_passphrase, keeps_passphrase

        self.tell_what_to_keep()
        if (note := self.note) is not None and note.lacks_copy and ask_yes("Have you copied it away from this machine?"):
            confirm_copy(self.home)
        if not keeps_passphrase(self.home):
            return True
        later = (
            "until you have typed it, this home keeps the passphrase, and a thief of the machine could open the backup; "
            f"to see it again and finish, run: {command_hint('setup', self.session)}"
        )
        try:
            while typed := ask_text("When both are done, type the passphrase from your note", "later"):
                if forget_passphrase(self.home, typed):
                    self.passphrase = typed
                    self.session.say("that is right; this home has forgotten the passphrase")
                    return True
                self.session.say("that is not the passphrase above; correct your note")
        except exits.Interrupted, typer.Abort:
            self.session.say(later)
            raise
        self.session.say(later)
        return False


class WorkingKey:
    name = "working key"

    def __init__(self, backup: KeyBackup) -> None:
        self.session = backup.session
        self._backup = backup
        self._home = backup.home

    def examine(self) -> Standing | None:
        from dds.client.keys.procedure import require_protectable
        from dds.storage.homes.backup_note import keeps_passphrase
        from dds.storage.homes.build_home import build_site_of
        from dds.storage.homes.working_key import working_key_of

        if build_site_of(self._home) or not self._home.client_config().ledger:
            return None
        if (info := working_key_of(self._home)) is not None:
            if keeps_passphrase(self._home):  # release 0.4 moved to a working key first
                return Standing("later", f"{info.name}, but it protects nothing while this home keeps the backup's passphrase")
            return Standing("done", f"{info.name}; if this machine is stolen, see: dds key revoke --help")
        if not self._home.is_backed_up():
            return Standing("later", "not yet: it needs a key backup")
        try:
            run_async(require_protectable(self._home), verbose=self.session.verbose)
        except DDSError as error:
            return Standing("later", f"not yet: {error.message}")
        return Standing("missing", "none", f"run: {command_hint('key protect --backup FILE', self.session)}")

    def make(self) -> None:
        from dds.client.keys.key_list import DEFAULT_NAME
        from dds.storage.disk.read_only import has_rows
        from dds.storage.homes.key_backup import open_backup

        self.session.say("A working key can be revoked if this machine is stolen. Your root key then exists only in the key")
        self.session.say("backup, and keeps a tenth of your tokens to pay for a revocation.")
        if is_serving := self._may_be_serving():
            self.session.say("Stop this home's gateway and S3 server first: they cannot go on with the root key.")
        if not ask_yes("Use a working key? It costs a small fraction of a token", default=not is_serving):
            return
        if (chosen := self._choose_backup()) is None:
            return
        file, passphrase = chosen
        # The file is about to be the root's only copy, so the root is read from it, and not from the home.
        root = open_backup(file, [passphrase]).identity if passphrase else root_key(self.session, file, None)
        if root is None:
            raise InputError(f"{file} does not hold this home's root key")
        has_content = self._home.catalog_file.exists() and has_rows(self._home.catalog_file, "contents")
        try:
            move_to_working_key(self.session, file, root, DEFAULT_NAME, yes=not has_content, default=True)
        except typer.Abort:  # the quote was declined
            self.session.say("the root key stays in this home")

    def _may_be_serving(self) -> bool:
        from dds.runtime.services import gateway_node, servers_of
        from dds.storage.homes.server_lock import KEYS_DIRECTORY, is_served

        has_s3 = (self._home.root / KEYS_DIRECTORY).exists() and is_served(self._home)
        return has_s3 or bool(servers_of(self._home)) or gateway_node(self._home) is not None

    def _choose_backup(self) -> tuple[Path, str] | None:
        """The file, and its passphrase if that is known. An earlier backup stays valid beside a new one. None if the passphrase
        of a new one is not typed back.
        """
        note = self._backup.note
        if note is None or not note.file.is_file():
            if typed := ask_text("It needs your key backup on this machine. Where is it?", "make another"):
                require_outside(self._home, file := Path(os.path.expanduser(typed)))
                return file, ""
            self._backup.write()
            if not self._backup.hand_over():
                return None
            note = self._backup.note
            if note is None:
                raise InputError(f"cannot write to {self._home.root}")
        return note.file, self._backup.passphrase
