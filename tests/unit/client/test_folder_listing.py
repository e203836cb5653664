"""A listing with a delimiter reads about one frame for each folder."""

from contextlib import closing

from dds.client.buckets.loader import Loader
from dds.protocol.buckets.listing import list_page
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire.buckets import Commit, Directory

FOLDERS = 60
FOLDER_ROWS = 503
FRAME_ROWS = 20


async def test_the_frames_inside_folders_are_not_read_ahead(tmp_path):
    class Local(Loader):
        async def _read(self, kind, layer, offset, sizes):
            read.extend(sizes)
            return [Commit(dict.fromkeys(each, b"")) for each in frames[offset : offset + len(sizes)]]

    def look():
        looks.append(None)
        return list_page(index.scan, b"o", "a/", "/", b"", 1000)

    keys = [b"oa/%02d/%03d" % (folder, row) for folder in range(FOLDERS) for row in range(FOLDER_ROWS)]
    frames = [keys[at : at + FRAME_ROWS] for at in range(0, len(keys), FRAME_ROWS)]
    read = []
    looks = []
    with closing(BucketIndex(tmp_path)) as index:
        index.reserve(b"layer", Directory({}, frames=[(each[0], 1, len(each)) for each in frames]))
        page = await Local(b"", index, None).lookup(look)
    assert page.prefixes == [f"a/{folder:02}/" for folder in range(FOLDERS)]
    assert len(read) < 1.5 * FOLDERS and len(looks) < FOLDERS / 2
