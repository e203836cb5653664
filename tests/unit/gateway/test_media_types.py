"""The types and extensions of what phones upload."""

import pytest

from dds.content.media_types import UNKNOWN, accepted_type, ending_of, is_allowed, type_by_start, uploaded_type

BOX, JPEG, PAGE = b"\0\0\0\x18ftyp", b"\xff\xd8\xff\xe0", b"<!doctype html><script></script>"


@pytest.mark.parametrize(
    ("declared", "start", "ending"),
    [
        ("video/mp2t", b"", ".ts"),
        ("application/x-mpegURL", b"", ".m3u8"),
        ("audio/x-m4a", b"", ".m4a"),
        ("video/3gpp", b"", ".3gp"),
        ("image/jpg", b"", ".jpg"),
        (UNKNOWN, JPEG, ".jpg"),
        (UNKNOWN, BOX + b"mif1\0\0\0\0mif1heic", ".heic"),
        (UNKNOWN, BOX + b"mif1\0\0\0\0mif1avif", ".avif"),
        (UNKNOWN, BOX + b"isom\0\0\0\0isomavc1", ".mp4"),
        (UNKNOWN, (b"G" + bytes(187)) * 3, ".ts"),
        (UNKNOWN, PAGE, ".bin"),
    ],
)
def test_a_link_has_the_extension_that_players_expect(declared, start, ending):
    assert ending_of(uploaded_type(declared, start)) == ending


def test_both_the_label_and_the_bytes_must_be_allowed():
    patterns, voice = ["image/*", "audio/mp4", "application/json"], BOX + b"mp42"
    assert type_by_start(voice) == "video/mp4"
    assert all(
        is_allowed(patterns, *each) for each in [("image/png", JPEG), ("audio/x-m4a", voice), ("application/json", b"{}")]
    )
    assert not any(
        is_allowed(patterns, *each) for each in [("image/png", PAGE), ("video/mp4", voice), ("image/png", b"PK\3\4")]
    )


OGG = b"OggS\0\2" + bytes(22)
WEBM = b"\x1aE\xdf\xa3\x42\x82\x84webm\x86\x86A_OPUS"


@pytest.mark.parametrize(
    ("declared", "start", "as_sound", "as_film"),
    [
        (UNKNOWN, OGG + b"OpusHead", "audio/ogg", None),
        ("application/ogg", OGG + b"\1vorbis", "audio/ogg", None),
        (UNKNOWN, OGG + b"\x80theora" + OGG + b"\1vorbis", None, "video/ogg"),
        ("video/webm", WEBM, "audio/webm", "video/webm"),
        (UNKNOWN, WEBM + b"\x86\x85V_VP8", None, "video/webm"),
        (UNKNOWN, BOX + b"mp42\0\0\0\0isommp42", "audio/mp4", "video/mp4"),
        (UNKNOWN, BOX + b"isom\0\0\0\0isomavc1", None, "video/mp4"),
        (UNKNOWN, b"caff\0\1", "audio/x-caf", None),
        ("application/ogg", PAGE, None, None),
    ],
)
def test_a_recording_passes_as_what_it_contains(declared, start, as_sound, as_film):
    assert [accepted_type([each], declared, start) for each in ("audio/*", "video/*")] == [as_sound, as_film]
    assert accepted_type(["audio/*"], declared), "it is not refused before its body"
