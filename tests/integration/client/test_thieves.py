"""What a stolen key or a tapped connection gives away. Source: docs/threat-model.md."""

from contextlib import closing

import pytest

from dds.client.keys.build_keys import create_build_key, revoke_build_key
from dds.client.read.private import PlainContents
from dds.client.session import open_client
from dds.client.sites.site_head import label_of
from dds.client.sites.sites import publish
from dds.primitives.errors import LedgerRefused, PrivateError
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.storage.homes.home import Home
from dds.wire.ledger import Transfer
from tests.integration.client.test_private import KEYS, encrypt
from tests.integration.transport.kit import SERVER, client_of, serving
from tests.integration.transport.test_tls_identity import Relay
from tests.support.ledger.ledger_desk import CREATOR, STRANGER
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import paid_network
from tests.support.patience import HANG_S


async def test_a_build_key_has_only_its_budget_and_loses_the_site_even_if_it_ignores_the_revocation(tmp_path):
    async with paid_network(tmp_path, 3) as paid:
        home = home_of(tmp_path / "owner", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        (page := tmp_path / "page").write_text("genuine")
        async with open_client(home) as owner:
            await publish(owner, page, "blog")
            address = owner.heads.key(label_of("blog")).name
            genuine = await owner.heads.resolve(address)
            await create_build_key(owner, "blog", TOKEN, home.client_config(), tmp_path / "thief")
            async with open_client(Home(tmp_path / "thief")) as thief:
                with pytest.raises(LedgerRefused, match="are needed"):
                    await paid.ledger.submit(thief.network.key, Transfer(STRANGER.public, TOKEN + 1))
                page.write_text("defaced")
                await publish(thief, page, "blog")
                key = thief.heads.key(label_of("blog"))
                defaced = await thief.heads.resolve(key.name)
                assert (await owner.heads.resolve(address)).path == f"/ipns/{key.name}"

                await revoke_build_key(owner, "blog", discard=True)
                await thief.heads.update(key, await thief.heads.resolve(key.name), defaced.path)
            assert (await owner.heads.resolve(address)).path == genuine.path != defaced.path


async def test_an_eavesdropper_sees_the_servers_node_id_and_not_the_request():
    async with serving() as served:
        relay = Relay(served.port)
        with closing(await relay.open()) as listening:
            async with client_of(listening.sockets[0].getsockname()[1]) as client:
                await client.put(SERVER, "/mine", b"confidential", timeout_s=HANG_S)
    assert id_text(SERVER).encode() in relay.from_client
    assert b"/mine" not in relay.from_client and b"confidential" not in relay.from_client


async def test_a_private_link_opens_only_what_was_stored_with_its_key(tmp_path):
    (file := tmp_path / "diary").write_text("first")
    _, _, salt = await encrypt(file, tmp_path)
    file.write_text("second")
    joined, _, _ = await encrypt(file, tmp_path, salt=salt)
    apart, _, _ = await encrypt(file, tmp_path)
    await PlainContents().of(joined, KEYS.key_of(salt))
    with pytest.raises(PrivateError, match="does not open"):
        await PlainContents().of(apart, KEYS.key_of(salt))
