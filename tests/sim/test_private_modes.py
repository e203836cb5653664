"""A private put keeps who may read a file and whether it runs. Other modes leave its link alone."""

import stat

from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

MODES = {"run.sh": 0o755, "secret": 0o600, "keys": 0o700, "keys/id": 0o640, "large": 0o600}


async def modes(world):
    v = await village(world, 4, with_content=False)
    files = {"notes": b"hello", "run.sh": b"true", "secret": b"1234", "keys/id": b"5678", "large": bytes(1_100_000)}
    folder = v.users.write(files, "project")

    async def put():
        return (await v.dds(v.home, "put", folder, "--keep-key", "--yes"))["link"]

    plain = await put()
    (folder / "notes").chmod(0o664)
    assert await put() == plain
    for name, mode in MODES.items():
        (folder / name).chmod(mode)
    link = await put()
    assert await put() == link != plain
    out = v.users.write({}, "out")
    await v.dds(v.home, "get", link, "-o", out)
    assert {name: stat.S_IMODE((out / name).stat().st_mode) for name in MODES} == MODES
    assert {name: (out / name).read_bytes() for name in files} == files


def test_a_private_put_restores_executables_and_hides_what_was_hidden(tmp_path):
    play(modes, tmp_path)
