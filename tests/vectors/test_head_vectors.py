"""Names, anchors and records of heads never change. `ipnsValidator` of js-ipns 10.1.6 accepted RECORD for NAME."""

from __future__ import annotations

from dds.client.replicated.heads.keys import derive_key
from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.ids import id_text
from dds.primitives.ipns_names import ed25519_key
from dds.primitives.keys import SigningKey
from dds.wire.heads import anchor_block
from dds.wire.ipns import Record, open_record, sign_record

KEY = derive_key(SigningKey(bytes(32)), "vectors", "blog.site")
NAME = "k51qzi5uqu5dj6ri9w825w0l646m7yxg0ooha8n9zs19owhw3v5lnyeay3jxoj"
ANCHOR = "oc7w5gtlxj3yh4rrqjrh7m5obroxn3nsdwhjcg6cs5qb4yuk4mvq"
PATH = "/ipfs/bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"
SEQUENCE, ENDS_MS = 1_800_000_000 << 20 | 5, 4_900_000_000_000
RECORD = bytes.fromhex(
    "424016cfaf2e6acc3a9e073f61ab829f5a1a6cca9ebd97d7799914ed76c5d5951a52357db5fcaa4d87b307966da5ee112aa072f839c3b5f7a0691c3b"
    "582ec4a0c0024aaa01a66354544c1b0000000df8475800645f646473446e6f74656556616c756558412f697066732f6261666b726569686477646365"
    "6667683464716b6a763637757a636d77376f6a6565367865647a6465746f6a757a6a657674656e78717576796b756853657175656e63651b0006b49d"
    "200000056856616c6964697479581e323132352d30342d31305432333a30363a34302e3030303030303030305a6c56616c69646974795479706500"
)


def test_a_record_is_the_one_that_js_ipns_validated() -> None:
    assert KEY.name == NAME
    assert sign_record(KEY.signer, PATH, SEQUENCE, ends_ms=ENDS_MS, ttl_s=60, note=b"note") == RECORD
    assert open_record(ed25519_key(KEY.signer.public), RECORD) == Record(RECORD, PATH, ENDS_MS, 60, SEQUENCE, b"note")


def test_an_anchor_is_packed_into_the_segment_that_readers_compute_and_has_16_holders() -> None:
    builder = SegmentBuilder(10, 6, "standard")
    builder.add(KEY.anchor.content, anchor_block(KEY.signer.public))
    record = builder.close().record
    assert id_text(record.segment_id) == id_text(KEY.anchor.segment) == ANCHOR
    assert record.width == 16
