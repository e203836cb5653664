"""The note that holds a site's history."""

import pytest
from msgspec.structs import replace

from dds.client.objects import restore_points
from dds.client.replicated.heads.heads import NOTE_BYTES_MAX
from dds.primitives.cid import cid_of
from dds.primitives.errors import FormatError, UnsupportedVersion
from dds.primitives.keys import SigningKey
from dds.wire.codec import encode
from dds.wire.ipns import sign_record
from dds.wire.site_history import KEEP_MAX, TIME_MS_MAX, Delegation, History, Version, decode_history, encode_history

SIGNER = SigningKey(bytes(32))
ADDRESS = "k51" + "a" * 59
TWO = History().with_version(cid_of(b"old"), 3, 1000).with_version(cid_of(b"live"), 4, 2000)
STORED = (
    "930395010a919502c42401551220247610f4dedd4ab7247d07dbda19c81ca9817f85820742cad49d407ffae9e4ed04cd07d000c400a0c4815844585b"
    "271f112d09c51a562fa557aa1c3aed658c3b301643a2c4278c3e2228ad1193c145fa25515635300edd6ba1653cbf8a82c094d7b150824bbf00b30d30"
    "b0d98b785564904489a66f8a8bf5ac9df4ce157caba64d2ca8442438c86019f28613ac60da7bb8499599faa7d5a69c4790c63e3b1a392afa3522d660"
    "6cd6c010d4"
)


def test_a_stored_note_opens():
    assert decode_history(bytes.fromhex(STORED), SIGNER) == TWO


@pytest.mark.parametrize(
    ("is_public", "shows_live", "count"), [(False, True, 1), (False, False, 0), (True, True, 2), (True, False, 0)]
)
def test_a_note_shows_only_what_it_may(is_public, shows_live, count):
    note = encode_history(TWO.with_access(is_public=is_public), SIGNER, shows_live=shows_live)
    assert (
        [each for each in TWO.versions if each.content in note] == [*decode_history(note).versions] == [*TWO.versions[:count]]
    )
    assert decode_history(note, SIGNER) == TWO.with_access(is_public=count == 2)


def test_a_note_that_does_not_open_is_never_taken_for_a_short_history():
    note = encode_history(TWO, SIGNER, shows_live=True)
    for raw, signer in (note, SigningKey(b"\1" * 32)), (note[:-1] + bytes([note[-1] ^ 1]), SIGNER):
        with pytest.raises(FormatError, match="damaged"):
            decode_history(raw, signer)
    with pytest.raises(UnsupportedVersion):
        decode_history(encode(replace(TWO, version=4)), SIGNER)


def test_the_largest_history_fits_in_a_head_and_its_copy_in_a_restore_point():
    version = Version(1 << 53, cid_of(b""), 1 << 53, TIME_MS_MAX, 1 << 53)
    history = History(keep=KEEP_MAX, versions=(version,) * KEEP_MAX, build_salt=bytes(16), parent=ADDRESS)
    assert len(encode_history(history, SIGNER, shows_live=True)) <= NOTE_BYTES_MAX
    note = encode_history(history.abridged, SIGNER, shows_live=False)
    record = sign_record(SIGNER, f"/ipns/{ADDRESS}", 1 << 62, ends_ms=1 << 42, ttl_s=86_400, note=note)
    assert len(encode(Delegation("a" * 100, SIGNER.public, record, SIGNER.seed))) <= restore_points.NOTE_BYTES_MAX
