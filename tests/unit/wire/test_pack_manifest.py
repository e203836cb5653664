from contextlib import suppress
from dataclasses import replace

from dds.primitives.cid import cid_of
from dds.primitives.errors import FormatError
from dds.primitives.keys import SigningKey
from dds.primitives.units import MIB, N_MAX
from dds.storage.fragments.manifest_order import parse_stored
from dds.wire.manifest import Body, Manifest, Run, SegmentRow, open_manifest
from dds.wire.pack_manifest import MEMBER_RUNS_MAX, MEMBERS_MAX, expand_member, member_contents, pack_manifest

KEY = SigningKey(bytes(32))


def signed(number, runs=1):
    body = Body((SegmentRow(bytes(32), (bytes(32),) * N_MAX),), (Run(0, 3000, 256, MIB),) * runs)
    manifest = Manifest(cid_of(b"%d" % number), KEY.public, "directory", "wide", "fastcdc", MIB, MIB, MIB, MIB, 7, body)
    return manifest, manifest.sign(KEY, "net")


def test_the_largest_pack_fits_a_manifest_and_expands_to_the_signed_bytes():
    manifests = [signed(number, MEMBER_RUNS_MAX) for number in range(MEMBERS_MAX)]
    pack = open_manifest(pack_manifest(manifests).sign(KEY, "net"), "net")
    assert member_contents(pack) == [each.content for each, _ in manifests]
    assert [expand_member(pack, number) for number in range(MEMBERS_MAX)] == manifests
    assert pack_manifest(manifests[1:]).content != pack.content


def test_whatever_a_publisher_puts_into_a_pack_is_refused_or_expands_to_a_valid_manifest():
    """Otherwise one publisher could break a node's replies about another's object."""
    pack, accepted = pack_manifest([signed(0)]), 0
    for at in range(len(pack.members)):
        for byte in b"\x00\x7f\x90\xa0\xc0\xff":
            with suppress(FormatError):
                manifest, raw = expand_member(
                    replace(pack, members=pack.members[:at] + bytes([byte]) + pack.members[at + 1 :]), 0
                )
                assert parse_stored(raw) == manifest
                accepted += 1
    assert 0 < accepted < 6 * len(pack.members)
