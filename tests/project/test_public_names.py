"""Python's public names are `dds.__all__` and the fsspec file system. Adding one is a promise; removing one breaks programs."""

import subprocess
import sys

import fsspec

import dds

PUBLIC = """
AuditProblem Audited BackedUp Change Client Compacted ConfigError CorruptError DDSError DiskFullError Endowed Entry Erased
File FormatError GetAllResult HomeContent InputError IntegrityError LedgerRefused LimitError LinkDown LocalError Moved
NoEntryError NotEnoughFragments NotEnoughNodes NotFoundError PartlyStoredError PaymentRequired PrivateError Progress
Published Quote RemoteError RemovedContent Renewed Repaired Restored Shared SourceChangedError Sponsorship Stat StorageError
Stored SyncClient SyncFile UnavailableError UnfinishedPut UnsupportedVersion Version __version__ get_all
Removed SyncWatch Update ConflictError Edited Linked
"""


def test_these_names_are_public_and_exist():
    assert sorted(dds.__all__) == sorted(PUBLIC.split())
    assert all(getattr(dds, name) for name in dds.__all__)
    assert "dds" in fsspec.get_filesystem_class("dds").protocol


def test_importing_the_package_installs_no_import_hook():
    code = "import sys; before = [*sys.meta_path]; import dds; sys.exit(sys.meta_path != before)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
