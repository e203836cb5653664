"""Archives of many small segments in virtual time, and the traffic of the machine that reads them."""

from random import Random

from dds.erasure.segment_builder import SegmentBuilder
from dds.primitives.ids import id_text
from dds.transport.client import PeerClient
from harness.sim.virtual.network import Connection
from tests.sim.test_small_networks import village


def photos(count, size_bytes):
    random = Random(count)
    return {f"{number // 20:03}/{number:05}.jpg": random.randbytes(size_bytes) for number in range(count)}


def files_in(directory):
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def write_files(directory, files):
    for path, data in files.items():
        (directory / path).parent.mkdir(parents=True, exist_ok=True)
        (directory / path).write_bytes(data)
    return directory


async def archive_network(world, nodes, segment_bytes):
    """A `village` whose `put` stores a directory and returns its link."""
    fits = SegmentBuilder.fits
    SegmentBuilder.fits = lambda self, size, **more: (
        fits(self, size, **more) and (size < 4000 or not len(self) or self.stored_bytes + size <= segment_bytes)
    )
    it = await village(world, nodes, with_content=False)

    async def put(files, *options):
        stored = await it.dds(it.home, "put", write_files(it.users.write({}, "archive"), files), "--yes", *options)
        return stored.get("link") or stored["content"]

    it.put = put
    return it


class Traffic:
    """Counts what a new machine requests and receives. No node knows the segments in `lost` when it asks for them."""

    def __init__(self, world, down_bytes_per_s=None):
        self.lost = set()
        self._world = world
        self._readers = 0
        self._free_s = 0.0
        self.new_reader()
        self.reset(down_bytes_per_s)
        send = Connection._send
        attempt = PeerClient._attempt

        def sending(connection, size_bytes, deliver):
            if connection.peer._process.machine is not self.reader.machine:
                return send(connection, size_bytes, deliver)

            def counted():
                self.received_bytes += size_bytes
                deliver()

            if self._down_bytes_per_s:
                self._free_s = max(self._free_s, world.scheduler.now_s) + size_bytes / self._down_bytes_per_s
                connection._last_s = max(connection._last_s, self._free_s)
            return send(connection, size_bytes, counted)

        def attempting(*arguments, **named):
            if world.scheduler.current.machine is self.reader.machine:
                arguments = [self._noted(each) if isinstance(each, str) and each[:1] == "/" else each for each in arguments]
            return attempt(*arguments, **named)

        Connection._send = sending
        PeerClient._attempt = attempting

    def new_reader(self):
        self._readers += 1
        self.reader = self._world.new_host(f"reader-{self._readers}")
        self._world.connect(self.reader)
        self.reset()
        return self.reader

    def reset(self, down_bytes_per_s=None):
        self.requests = []
        self.received_bytes = 0
        self._down_bytes_per_s = down_bytes_per_s

    def _noted(self, path):
        self.requests.append(path[:24])
        for segment in self.lost:
            path = path.replace(segment, id_text(bytes(32)))
        return path
