"""The links that can be erased or refused."""

import pytest

from dds.client.target_links import TargetLink, exact_item, listed_names, parse_target
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.hashing import sha256
from dds.primitives.ids import id_text
from tests.support.network.blossom_kit import Person

CONTENT = cid_of(b"a")
TEXT = cid_text(CONTENT)
DIGEST = sha256(b"a").hex()
KEY = id_text(bytes(32))
ADDRESS = Person("a").name


@pytest.mark.parametrize("pasted", ["{}", "<{}>", "[see]({})."])
@pytest.mark.parametrize(
    "text",
    [
        f"{TEXT}#{KEY}",
        f"dds://{TEXT}?filename=a.txt",
        f"http://{TEXT}.ipfs.localhost:8080/",
        f"https://gateway.test/open/{TEXT}#{KEY}",
        f"https://gateway.test/{DIGEST}.mp4#t=3",
        f"upload.{'0' * 16}.{DIGEST}",
        DIGEST.upper(),
    ],
)
def test_a_link_to_one_object_needs_no_lookup(text, pasted):
    assert exact_item(pasted.format(text)) == CONTENT


@pytest.mark.parametrize(("address", "label"), [(ADDRESS, ADDRESS), ("my-blog.test", "my--blog-test")])
@pytest.mark.parametrize("form", ["/ipns/{0}", "ipns://{0}", "https://g.test/ipns/{0}", "http://{1}.ipns.localhost:1"])
def test_a_link_to_a_site_keeps_its_path(form, address, label):
    link = form.format(address, label)
    assert parse_target(link) == TargetLink(address=address)
    assert "a b" in parse_target(f"{link}/a%20b/").paths


def test_neither_a_path_nor_a_file_name_is_taken_for_more():
    assert exact_item(f"https://g.test/ipfs/{TEXT}/!") is exact_item(f"{TEXT}/{DIGEST}.jpg") is None
    assert parse_target("photo.jpg") == TargetLink()
    assert listed_names("photos/ (private)")[-1] == "photos"
    assert exact_item(KEY) == bytes(32)
