"""What one read costs a new machine, in an archive of N segments and in one of 10 N."""

from dds.client.write import manifest_bodies, publishing
from tests.support.photo_archives import Traffic, archive_network, photos
from tests.support.virtual_time import play

PATHS = "000/00003.jpg", "best/copy.jpg", "best/renamed.jpg", "best/new.jpg"


async def costs_of(it, traffic, segments):
    files = photos(segments, 8_000)
    await it.put(files)
    *_, copied, renamed, _ = files
    files |= {PATHS[1]: files[copied], PATHS[2]: files.pop(renamed), PATHS[3]: b"%d" % segments}
    link = await it.put(files)
    costs = {}
    for path in PATHS:
        await it.dds(traffic.new_reader(), "get", f"{link}/{path}", "-o", out := it.users.write({}, "out"))
        assert out.read_bytes() == files[path] and len(traffic.requests) <= 20, traffic.requests
        costs[path] = len(traffic.requests), traffic.received_bytes
    for words in ("ls", f"{link}/best"), ("stat", link):
        await it.dds(traffic.new_reader(), *words)
        costs[words[0]] = len(traffic.requests), traffic.received_bytes
    return link, costs


async def reads_at_two_sizes(world):
    it = await archive_network(world, 4, segment_bytes=8_000)
    await it.dds(it.home, "renew --auto off")  # with it, each entry on the ledger also has a consent to widening
    publish = publishing.Publishing.publish

    def in_sections(self, built):
        self.inline_body_bytes_max = 800
        return publish(self, built)

    publishing.Publishing.publish = in_sections
    manifest_bodies.SECTION_BYTES_MAX = 1000
    traffic = Traffic(world)
    _, small = await costs_of(it, traffic, 7)
    link, large = await costs_of(it, traffic, 70)
    for read, (requests, size_bytes) in large.items():
        assert requests <= small[read][0] + 4, (read, small, large)
        assert size_bytes <= small[read][1] + 63 * (3000 if read == "stat" else 200), (read, small, large)

    measured = await it.dds(traffic.reader, "stat", link, "--measure")
    quick = await it.dds(traffic.reader, "stat", link)
    own = await it.dds(it.home, "stat", link)
    assert measured["is_measured"] and own["is_measured"] and not quick["is_measured"] and not measured["findings"]
    assert own["segments"] == measured["segments"]
    for field in "losses_survived", "nodes", "encoded_bytes", "stored_bytes", "paid_until_ms", "nines", "findings":
        assert quick[field] == measured[field], field
    world.power_off(world.nodes[-1])
    assert (await it.dds(traffic.reader, "stat", link))["losses_survived"] == measured["losses_survived"] - 1


def test_the_cost_of_a_read_follows_the_request_and_not_the_archive(tmp_path):
    play(reads_at_two_sizes, tmp_path)
