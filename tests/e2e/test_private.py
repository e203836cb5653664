"""A private album on a paid network, by command and from Python; and the gateway's pages, in a real Chromium.

Screenshots of the pages are left in each test's directory.
"""

import json
import re
import shutil
import signal
import subprocess
from datetime import datetime
from http.client import HTTPConnection

import fsspec
import fsspec.asyn
import pytest
from playwright.async_api import async_playwright, expect

from dds import SyncClient
from dds.apps.cli.common import exits
from dds.client.alerts.notices import leave_notice
from dds.primitives.errors import InputError, PrivateError
from dds.primitives.units import MIB
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import Program, running_devnet, same_file, wait_until, write_random
from tests.support.content.private_format import write_format_1
from tests.support.patience import HANG_S

pytestmark = [pytest.mark.e2e]

WORDS = "we meet at the old lighthouse"
MARKUP = "<img src=x onerror=alert(1)> 100% ü#.txt"
OWNER_ROUTES = ("contents", "contents/x/remove", "sites", "sites/blog/renew", "changes", "changes/x/confirm")
OWNER_ROUTES += ("entries/x", "contents/x/share", "contents/x/erase", "histories/x/1", "histories/x/remove", "status")
POLICY = '[[rule]]\nclass = "custom"\nk = 4\nm = 2\n'


@pytest.fixture(scope="module")
def dds(tmp_path_factory):
    home = tmp_path_factory.mktemp("private") / "home"
    shape = ("--nodes", "6", "--regions", "3", "--operators", "6", "--epoch", "3600")
    with running_devnet(home, *shape, "--ledger", "embedded") as program:
        (home / "policy.toml").write_text(POLICY)
        yield program


@pytest.fixture
def stranger(dds, tmp_path):
    (tmp_path / "other").mkdir(mode=0o700)
    shutil.copy(dds.home / "config.toml", tmp_path / "other")
    return Program(tmp_path / "other")


@pytest.fixture(scope="module")
def album(tmp_path_factory):
    made = tmp_path_factory.mktemp("input") / "summer-by-the-sea"
    (made / "many").mkdir(parents=True)
    for number in range(1100):  # a sharded directory
        (made / "many" / f"{number}-{'x' * 200}").write_text(f"number {number % 7}")
    (made / MARKUP).write_text(WORDS)
    (made / "empty").touch()
    (made / "link").symlink_to("empty")
    write_random(made / "negatives.raw", 17 * MIB, seed=1)
    if shutil.which("ffmpeg"):
        film = "testsrc=size=256x144:rate=2:duration=120,noise=alls=40:allf=t"
        how = ["-pix_fmt", "yuv420p", "-preset", "ultrafast", "-qp", "1", "-g", "4"]
        subprocess.run(["ffmpeg", "-v", "error", "-f", "lavfi", "-i", film, *how, made / "film.mp4"], check=True)
        subprocess.run(
            ["ffmpeg", "-v", "error", "-f", "lavfi", "-i", "mandelbrot", "-frames:v", "3", made / "%d.jpg"], check=True
        )
    return made


@pytest.fixture(scope="module")
def key_backup(dds):
    (dds.home.parent / "words").write_text("a long passphrase")
    dds.run("key", "backup", dds.home.parent / "backup", "--passphrase-file", dds.home.parent / "words")


@pytest.fixture(scope="module")
def link(dds, key_backup, album):
    return dds.text("put", "--private", album)


@pytest.fixture(scope="module")
def port(dds):
    with dds.start("--json", "gateway", "run", "--port", "0") as gateway:
        try:
            yield json.loads(gateway.stdout.readline())["port"]
        finally:
            gateway.send_signal(signal.SIGINT)
        assert b"Traceback" not in gateway.communicate(timeout=HANG_S)[1]


@pytest.fixture
async def page():
    """`page.asked`: every address that it asked for. `page.errors`: of its console; none may be left at the end."""
    if not (shutil.which("chromium") and shutil.which("ffmpeg")):
        pytest.skip("the pages' tests need chromium and ffmpeg")
    async with async_playwright() as playwright:
        only_here = "--host-resolver-rules=MAP *localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[only_here])
        made = await browser.new_page(viewport={"width": 1000, "height": 700})
        made.set_default_timeout(HANG_S * 1000)
        expect.set_options(timeout=HANG_S * 1000)
        made.errors, made.asked = [], []
        made.on("console", lambda said: said.type == "error" and made.errors.append(said.text))
        made.on("pageerror", lambda error: made.errors.append(str(error)))
        made.context.on("request", lambda request: made.asked.append(request.url.partition("#")[0]))
        yield made
        await browser.close()
    assert made.errors == []


def ask(port, method, path, body=None, **headers):
    connection = HTTPConnection("127.0.0.1", port, timeout=HANG_S)
    connection.request(method, path, body, headers)
    return connection.getresponse()


async def seek(page, seconds):
    video = page.locator("video")
    await expect(video).to_have_js_property("duration", 120)
    await video.evaluate("(video, at) => { video.currentTime = at }", seconds)
    await expect(video).to_have_js_property("seeking", False)
    assert await video.evaluate("video => [video.currentTime, video.videoWidth, video.error]") == [seconds, 256, None]


# -- commands and Python ------------------------------------------------------------------------------------------------------


def test_the_link_opens_an_album_and_its_contentid_does_not(dds, link, album, stranger, tmp_path):
    content, _, key = link.partition("#")
    stranger.run("get", link, "-o", tmp_path / "copy")
    subprocess.run(["diff", "-r", "--no-dereference", album, tmp_path / "copy"], check=True)
    stranger.run("get", f"{link}/negatives.raw", "--range", "9000000-9000099", "-o", tmp_path / "part")
    assert (tmp_path / "part").read_bytes() == (album / "negatives.raw").read_bytes()[9_000_000:9_000_100]
    assert MARKUP in stranger.text("ls", link) and MARKUP in dds.text("ls", content)
    for wrong in (content, link[:-3], f"{content}#{key[::-1]}"):
        assert stranger.error("get", wrong, "-o", tmp_path / "no", code=exits.BAD_INPUT)["code"] == "private"
    assert not (tmp_path / "no").exists()


def test_nodes_ledger_and_gateway_hold_no_plain_byte_no_name_and_no_key(dds, link, album, port):
    content, _, key = link.partition("#")
    secrets = [WORDS.encode(), b"negatives", album.name.encode(), key.encode(), (album / "negatives.raw").read_bytes()[:32]]
    served = ask(port, "GET", f"/ipfs/{content}?format=car").read()
    kept = subprocess.run(["tar", "-c", dds.home / "devnet"], capture_output=True, check=False).stdout  # they write meanwhile
    assert len(kept) > len(served) > 17 * MIB
    assert [each for each in secrets if each in served or each in kept] == []
    assert ask(port, "GET", f"/ipfs/{content}/negatives.raw").status == 404, "though its home has the key"


def test_the_same_again_costs_nothing_and_a_forgotten_option_publishes_nothing(dds, link, album):
    again = dds.json("put", "--private", album)
    assert (again["link"], again["encoded_bytes"], again["payment"]["segments"]) == (link, 0, 0)
    assert "--public" in dds.error("put", album, code=exits.BAD_INPUT)["hint"]
    (unfinished := album.parent / "unfinished").write_text(WORDS)
    assert dds.attempt("put", "--private", "--segment", "--ack", "local", unfinished), "no daemon runs"
    with SyncClient(dds.home) as client, pytest.raises(InputError, match="was private"):
        client.put(unfinished)
    assert link in dds.text("key", "list") and dds.text("key", "link", album.name) == link
    assert f"{album.name}/ (private)" in dds.text("list")


def test_a_backup_from_before_the_put_brings_the_link_back(dds, link, stranger):
    content = link.partition("#")[0]
    assert "a different identity" in stranger.error("key", "link", content, code=exits.BAD_INPUT)["message"]
    stranger.run("key", "restore", dds.home.parent / "backup", "--replace", "--passphrase-file", dds.home.parent / "words")
    assert stranger.text("key", "link", content) == link


def test_programs_pipes_and_the_daemon_store_privately_too(dds, link, tmp_path):
    piped = dds.text("put", "-", "--key-of", "summer-by-the-sea", stdin=b"from a pipe")
    assert piped.partition("#")[2] == link.partition("#")[2]
    (tmp_path / "post").write_text("for friends")
    dds.run("daemon", "start")
    post = dds.text("put", "--private", "--segment", "--ack", "local", tmp_path / "post")
    assert post in dds.text("key", "list")
    dds.run("daemon", "send")
    dds.run("daemon", "stop")
    assert dds.text("get", post, "-o", f"{tmp_path}/into/") == f"{tmp_path}/into/post"
    with SyncClient(dds.home) as client:
        assert (client.read(piped), client.read(post, -7)) == (b"from a pipe", b"friends")
        stored = client.put(b"a,b\n", name="t.csv", private=True, max_cost=client.quote(b"a,b\n", private=True).cost)
        assert (stored.kind, stored.size, client.link(stored.content)) == ("file", 4, stored.link)
        with pytest.raises(PrivateError):
            client.read(stored.content)  # a program may read what strangers name
    with fsspec.open(f"dds://{link}/many/8-{'x' * 200}", "rt", home=dds.home) as file:
        assert file.read() == "number 1"
    system = fsspec.filesystem("dds", home=dds.home)
    fsspec.asyn.sync(system.loop, system.close)  # or it runs beside all later tests


# -- the pages ----------------------------------------------------------------------------------------------------------------


def test_only_the_token_writes_and_only_into_its_own_upload(dds, port, link):
    uploads = "/page/home/uploads"
    dds.run("gateway", "token", "--revoke")
    assert ask(port, "POST", uploads, Authorization="Bearer ").status == 401
    own = {"Authorization": f"Bearer {dds.text('gateway', 'token')}"}
    for path in (uploads, f"/page/home/links/{link[:59]}", *(f"/page/home/{each}" for each in OWNER_ROUTES)):
        assert {ask(port, method, path, Authorization="Bearer x").status for method in ("GET", "POST", "OPTIONS")} == {401}
    assert ask(port, "POST", uploads, Host=f"{link[:59]}.ipfs.localhost", **own).status == 405
    upload = f"{uploads}/{json.load(ask(port, 'POST', uploads, **own))['upload']}"
    assert ask(port, "PUT", f"{upload}/files/a/b", b"x", **own).status == 200
    for name in ("../x", "a/%2e%2e/%2e%2e/x", "a%2f..%2f..%2fx", "a/%00", "another"):
        assert ask(port, "PUT", f"{upload}/files/{name}", b"x", **own).status == 400
    assert ask(port, "PUT", f"{upload}/files/a/c", **own, **{"Content-Length": str(1 << 60)}).status == 507
    assert ask(port, "POST", f"{upload}/store", **own).status == 409, "nothing is paid without a quote"
    cut_off = HTTPConnection("127.0.0.1", port)
    cut_off.request("PUT", f"{upload}/files/a/half", b"x", {**own, "Content-Length": "2"})
    wait_until(lambda: any(dds.home.glob("spool/*/a/half")))
    cut_off.close()
    assert ask(port, "POST", f"{upload}/public", **own).status == 409
    assert ask(port, "DELETE", upload, **own).status == 200 and not any(dds.home.glob("spool/*/a"))
    upload = f"{uploads}/{json.load(ask(port, 'POST', uploads, **own))['upload']}"
    assert ask(port, "PUT", f"{upload}/files/a", b"x", **own).status == 200
    quotes = ("private?site=blog", "public?site=No%20name", "public", "public?term=1y", "store?quote=1")
    assert [ask(port, "POST", f"{upload}/{each}", **own).status for each in quotes] == [400, 400, 200, 200, 409]
    assert ask(port, "DELETE", upload, **own).status == 200
    dds.run("gateway", "token", "--revoke")
    assert ask(port, "POST", uploads, **own).status == 401


async def test_a_browser_opens_the_album_by_its_link_and_tells_the_gateway_nothing(dds, link, album, port, page, tmp_path):
    await page.goto(f"http://localhost:{port}/ipfs/{link}")
    for picture in range(3):
        await expect(page.locator("img").nth(picture)).to_have_js_property("naturalWidth", 640)
    await page.screenshot(path=tmp_path / "album.png")
    await page.goto(f"http://localhost:{port}/ipfs/{link.replace('#', '/2.jpg#')}")
    await page.get_by_role("link", name="Next picture").click()
    await expect(page.get_by_alt_text("3.jpg")).to_be_visible()
    await page.get_by_role("link", name=album.name).click()
    await page.get_by_role("link", name="film.mp4").click()
    await seek(page, 100)
    assert "/open/stream/" in await page.locator("video").get_attribute("src")
    middle = """async video => [...new Uint8Array(
        await (await fetch(video.src, {headers: {Range: "bytes=5242875-5242884"}})).arrayBuffer())]"""
    assert bytes(await page.locator("video").evaluate(middle)) == (album / "film.mp4").read_bytes()[5 * MIB - 5 :][:10]
    await page.screenshot(path=tmp_path / "film.png")
    for name in ("negatives.raw", "empty", MARKUP):
        await page.get_by_role("link", name=album.name).click()
        await page.get_by_role("link", name=name).click()
        async with page.expect_download() as saving:
            await page.get_by_role("button", name="Save").click()
        assert same_file(await (await saving.value).path(), album / name)
    await expect(page.locator("pre")).to_have_text(WORDS)
    assert dds.text("get", page.url, "-o", "-") == WORDS
    assert [url for url in page.asked if link[60:] in url or "negatives" in url] == []

    for wrong, why in ((link[:-1], "cut off"), (link[:60] + "a" * 52, "does not open")):
        await page.goto(f"http://127.0.0.1:{port}/ipfs/{wrong}")
        await expect(page.get_by_role("alert")).to_contain_text(why)

    old = dds.text("put", write_format_1(tmp_path / "format-1", bytes(24), bytes(32), b"old.txt", WORDS.encode()))
    await page.goto(f"http://localhost:{port}/ipfs/{old}#{'a' * 52}")
    await expect(page.locator("pre")).to_have_text(WORDS)

    dds.run("gateway", "reader", "-o", tmp_path / "reader.html")
    await page.goto((tmp_path / "reader.html").as_uri())
    await page.get_by_label("Link").fill(f"http://localhost:{port}/ipfs/{link}/many/1000-{'x' * 200}")
    await page.keyboard.press("Enter")
    await expect(page.locator("pre")).to_have_text("number 6")


async def test_a_site_has_its_own_origin_and_a_lying_gateway_is_noticed(dds, album, port, page, tmp_path):
    (site := tmp_path / "site").mkdir()
    for name in ("1.jpg", "film.mp4"):
        shutil.copy(album / name, site)
    (site / "index.html").write_text(
        "<link rel=icon href=1.jpg><h1>A site</h1><img src=1.jpg><video src=film.mp4 controls></video>"
    )
    content = dds.text("put", site)
    await page.goto(f"http://localhost:{port}/")
    await page.evaluate("sessionStorage.token = 'secret'")
    await page.get_by_label("ContentID or link").fill(f"ipfs://{content}")
    await page.keyboard.press("Enter")
    await expect(page).to_have_url(f"http://{content}.ipfs.localhost:{port}/")
    await expect(page.locator("img")).to_have_js_property("naturalWidth", 640)
    await seek(page, 90)
    await page.screenshot(path=tmp_path / "site.png")
    assert await page.evaluate("sessionStorage.length") == 0
    await page.goto(f"http://127.0.0.1:{port}/ipfs/{content}/")
    assert await page.evaluate("origin") == "null", "where all share one address, a page has no origin at all"

    await page.goto(f"http://localhost:{port}/open/{content}/index.html")
    await expect(page.locator("pre")).to_contain_text("<h1>A site</h1>")
    await page.route("**/page/blocks/*/bafk*", lambda route: route.fulfill(body="forged"))
    await page.reload()
    await expect(page.get_by_role("alert")).to_contain_text("not the bytes that the ContentID names")


async def confirm(page, button, proposal, outcome, shots):
    """Click the button with this label, and then the dialog's."""
    dialog = page.get_by_role("dialog")
    await page.get_by_role("button", name=button).click()
    await expect(dialog).to_contain_text(proposal)
    await page.screenshot(path=shots / f"{button}.png")
    await dialog.locator(".main, .danger").click()
    await expect(dialog).to_contain_text(outcome)
    if button.startswith("Remove"):  # an outcome stays until it is dismissed
        await page.reload()
        await expect(dialog).to_contain_text(outcome)
    await dialog.get_by_role("button", name="Close").click()


async def publish_a_site_and_roll_it_back(dds, port, page, tmp_path):
    (site := tmp_path / "public").mkdir()
    for post, effect in (("first", "creates the site blog"), ("second", "replaces version 1")):
        (site / "index.html").write_text(post)
        await page.locator("[webkitdirectory]").set_input_files(site)
        await page.get_by_role("combobox", name="Site name").fill("blog")
        await expect(page.get_by_text(effect)).to_be_visible()
        await expect(page.get_by_text("includes the site's address")).to_be_visible()
        await page.screenshot(path=tmp_path / "quote.png")
        await page.get_by_role("button", name="Publish as blog").click()
        await expect(page.get_by_label("Address of blog")).to_be_visible()
        await expect(page.get_by_role("progressbar")).to_have_count(0)
        await page.get_by_role("button", name="Dismiss").first.click()
    address = (await page.get_by_label("DNSLink record of blog").input_value()).removeprefix("dnslink=")
    served = ask(port, "GET", f"{address}/")
    assert served.read() == b"second" and "sandbox" in served.headers["Content-Security-Policy"]
    await page.get_by_text("History", exact=True).click()
    await page.get_by_text("Use your own domain").click()
    await confirm(page, "Roll back blog to version 1", "replaces version 2", "Published version 3", tmp_path)
    assert ask(port, "GET", f"{address}/").read() == b"first"


async def renew_and_remove(dds, page, tmp_path):
    def ends():
        """The versions of a site have one name."""
        rows = dds.json("list")["contents"]
        return {row["name"]: {each["paid_until_ms"] for each in rows if each["name"] == row["name"]} for row in rows}

    before = ends()
    await page.get_by_role("button", name=f"Remove {MARKUP}").click()
    await expect(page.get_by_role("dialog")).to_contain_text("can be restored")
    await page.keyboard.press("Escape")
    await confirm(page, "Renew site blog", "costs at most", "Renewed for", tmp_path)
    after = ends()
    assert {name for name in before if after[name] != before[name]} == {"site/blog", "blog.site.head"}
    await confirm(page, "Remove site blog", "The address of blog stops working", "Removed.", tmp_path)
    assert before.keys() - ends().keys() == {"site/blog", "blog.site.head"}
    await page.get_by_text("Recently removed", exact=True).click()
    await confirm(page, "Restore blog (address)", "comes back", "Restored 3 objects.", tmp_path)
    assert ends().keys() == before.keys()


async def test_the_status_page_has_the_findings_of_the_command_as_text(dds, port, page, tmp_path):
    assert json.load(ask(port, "GET", "/page/network"))["spaces"], "already in the first answer"
    dds.run("put", "--private", write_random(tmp_path / "letters", MIB, seed=2))
    leave_notice(Home(dds.home), "large-removal", MARKUP, f"to undo it: dds restore '{MARKUP}'", wall_clock_ms())
    await page.goto(f"http://localhost:{port}/#/status")
    await page.get_by_label("Token").fill(dds.text("gateway", "token"))
    await expect(page.get_by_text("onerror")).to_have_count(0)
    await page.keyboard.press("Enter")
    await expect(page.locator("ol code").filter(has_text="restore")).to_have_text(f"dds restore '{MARKUP}'")
    await expect(page.get_by_label("Your data")).to_contain_text("can be read")
    for step in dds.json("status")["next"]:
        if step["name"] in ("safeguard", "alert"):
            await expect(page.locator("ol")).to_contain_text(step["found"])
    await page.screenshot(path=tmp_path / "status.png", full_page=True)
    await page.set_viewport_size({"width": 360, "height": 700})
    await page.screenshot(path=tmp_path / "status-phone.png", full_page=True)
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360


async def test_a_person_stores_files_on_the_page_and_sees_where_they_lie(dds, port, page, tmp_path):
    await page.goto(f"http://localhost:{port}/#/mine")
    await page.get_by_label("Token").fill(dds.text("gateway", "token"))
    await page.keyboard.press("Enter")
    dropped = "name => { const some = new DataTransfer(); some.items.add(new File(['dropped'], name)); return some }"
    await page.locator(".drop").dispatch_event("drop", {"dataTransfer": await page.evaluate_handle(dropped, MARKUP)})
    await expect(page.get_by_role("status")).to_contain_text("at most")
    await page.get_by_label("Readers").select_option("private")
    await expect(page.get_by_role("button", name="Store privately")).to_be_visible()
    await page.reload()  # the upload is still there, and still private
    await page.get_by_role("button", name="Store privately").click()
    shared = await page.get_by_label("Link to share").input_value()
    assert "#" in shared and dds.text("get", shared, "-o", "-") == "dropped"
    await page.locator(".drop").dispatch_event("drop", {"dataTransfer": await page.evaluate_handle(dropped, MARKUP)})
    await expect(page.get_by_role("button", name="Store privately")).to_be_visible()  # as its name was before
    await page.get_by_role("button", name="Cancel").click()

    (folder := tmp_path / "folder" / "below").mkdir(parents=True)
    write_random(folder / "data", 2 * MIB + 1, seed=2)
    await page.locator("[webkitdirectory]").set_input_files(folder.parent)
    await page.get_by_role("button", name="Publish").click()
    row = page.get_by_role("row").filter(has=page.get_by_role("link", name="folder"))
    await expect(row).to_contain_text("healthy 6/6")
    await expect(row).to_contain_text("ECHO")
    await expect(page.get_by_label("Link to share").first).to_have_value(
        f"http://localhost:{port}/ipfs/{dds.text('cid', folder.parent)}"
    )
    await expect(page.get_by_role("link", name=MARKUP)).to_be_visible()
    await publish_a_site_and_roll_it_back(dds, port, page, tmp_path)
    await page.screenshot(path=tmp_path / "mine.png", full_page=True)

    dds.run("devnet", "kill", dds.names()[-1])
    try:
        await row.get_by_role("link").click()
        await expect(page.get_by_text("5 of 6 fragments are available")).to_be_visible()
        await page.screenshot(path=tmp_path / "fragments.png")
        await page.locator(".fragment").first.click()
        await expect(page.get_by_text("collateral locked for an assignment").first).to_be_visible()
        await page.screenshot(path=tmp_path / "node.png")
        await page.get_by_role("link", name="Network").click()
        await expect(page.get_by_text("ECHO").first).to_be_visible()
        await expect(page.get_by_role("heading", name="region-")).to_have_count(3)
        await expect(page.get_by_role("img", name="not usable")).to_have_count(6)
        await page.screenshot(path=tmp_path / "network.png")
    finally:
        dds.heal()
    await page.emulate_media(color_scheme="dark")
    await page.set_viewport_size({"width": 360, "height": 700})
    await page.get_by_role("link", name="My content").click()
    await expect(row).to_be_visible()
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360
    await page.screenshot(path=tmp_path / "phone.png", full_page=True)
    await renew_and_remove(dds, page, tmp_path)


# -- shares -------------------------------------------------------------------------------------------------------------------


async def shows_photo(page, url, original):
    """Compares the decoded pixels with those of the original."""
    pixels = """async source => {
        const image = source.length ? new Blob([new Uint8Array(source)]) : document.querySelector("img");
        const picture = await createImageBitmap(image);
        const canvas = new OffscreenCanvas(picture.width, picture.height).getContext("2d");
        canvas.drawImage(picture, 0, 0);
        const { data } = canvas.getImageData(0, 0, picture.width, picture.height);
        return [new Set(data).size, [...new Uint8Array(await crypto.subtle.digest("SHA-256", data))]];
    }"""
    await page.goto(url)
    await expect(page.get_by_alt_text(original.name)).to_have_js_property("naturalWidth", 640)
    shades, digest = await page.evaluate(pixels, [])
    assert shades > 100 and digest == (await page.evaluate(pixels, [*original.read_bytes()]))[1]
    await expect(page.locator("h1")).to_have_text(original.name)


async def test_a_shared_link_shows_its_photo_and_its_key_opens_nothing_else(dds, link, album, port, page, stranger):
    told = dds.run("share", f"{album.name}/2.jpg", "--term", "90d")
    shared = told.stdout.decode().strip()
    content, _, key = shared.partition("#")
    assert f"rm --erase {content}" in told.stderr.decode()
    await shows_photo(page, f"http://localhost:{port}/ipfs/{shared}", album / "2.jpg")
    await page.goto(f"http://localhost:{port}/ipfs/{link[:59]}#{key}/2.jpg")
    await expect(page.get_by_role("alert")).to_contain_text("does not open")
    await page.goto(f"http://localhost:{port}/ipfs/{link}/2.jpg")
    await expect(page.get_by_text("opens the whole folder")).to_be_visible()

    assert f"{album.name}/2.jpg" in dds.text("share", "--list")
    assert f"only a copy of {album.name}/2.jpg" in dds.run("key", "link", content).stderr.decode()
    for words in (("key", "link", album.name), ("put", "--private", album), ("stat", album.name), ("ls", link)):
        told = dds.run(*words)
        assert f"dds share {album.name}/PATH" in told.stderr.decode() and b"dds share" not in told.stdout, words
    for words in (("key", "list"), ("list",)):
        assert b"dds share NAME/PATH" in dds.run(*words).stderr, words

    with SyncClient(dds.home) as client:
        many = client.share(f"{album.name}/many", at="now")
        assert (many.kind, many.size, many.stored.cost > 0) == ("directory", 8800, True)
        assert [each.link for each in client.shares(album.name)] == [many.link, shared]
        with pytest.raises(InputError, match="max_cost"):
            client.share(f"{link}/negatives.raw", max_cost=1)
        large = client.share(f"{link}/negatives.raw")
        assert stranger.run("get", large.link, "-o", "-").stdout == (album / "negatives.raw").read_bytes()
        client.remove(content, many.content, large.content, erase=True)
    assert stranger.attempt("ls", shared) and MARKUP in stranger.text("ls", link)


async def test_a_person_shares_a_photo_on_the_page_and_erases_it(dds, link, album, port, page, stranger, tmp_path):
    await page.goto(f"http://localhost:{port}/#/mine")
    await page.get_by_label("Token").fill(dds.text("gateway", "token"))
    await page.keyboard.press("Enter")
    await page.get_by_role("button", name=f"Link to {album.name}").click()
    await expect(page.get_by_text("opens the whole folder")).to_be_visible()
    await page.get_by_role("button", name=f"Share from {album.name}").click()
    dialog = page.get_by_role("dialog")
    await dialog.get_by_role("button", name="many/").click()
    await expect(dialog).to_contain_text("has more entries")
    await dialog.get_by_role("button", name="Back").click()
    await expect(dialog.get_by_role("button", name=MARKUP)).to_be_visible()
    await page.screenshot(path=tmp_path / "choice.png")
    await dialog.get_by_role("button", name="3.jpg").click()
    await dialog.get_by_role("button", name="Continue").click()
    await expect(dialog).to_contain_text("costs at most")
    assert dds.json("share", "--list")["shares"] == []
    await dialog.get_by_role("button", name="Share").click()
    url = await dialog.get_by_label("Link to share").input_value()
    await page.screenshot(path=tmp_path / "shared.png")
    await dialog.get_by_role("button", name="Close").click()
    await shows_photo(page, url, album / "3.jpg")
    await page.goto(f"http://localhost:{port}/#/mine")
    await confirm(page, "Erase share", "The original and your other shares stay", "Erased.", tmp_path)
    assert stranger.attempt("ls", url) and MARKUP in stranger.text("ls", link)


# -- histories ----------------------------------------------------------------------------------------------------------------


async def test_a_history_is_one_row_that_opens_into_its_versions(dds, key_backup, port, page, tmp_path):
    (diary := tmp_path / "diary").mkdir()
    for night in range(10):
        (diary / "today.txt").write_text(f"night {night}")
        (diary / (MARKUP if night == 1 else f"{night}.txt")).write_text("a page")
        if night == 9:
            (diary / "0.txt").unlink()
        with SyncClient(dds.home) as client:
            client.put(diary, keep_key=True, max_cost="1")
    await page.goto(f"http://localhost:{port}/#/mine")
    await page.get_by_label("Token").fill(dds.text("gateway", "token"))
    await page.keyboard.press("Enter")
    row = page.get_by_role("row").filter(has_text="diary")
    await expect(row).to_contain_text("10 versions")
    await page.screenshot(path=tmp_path / "list.png", full_page=True)
    await confirm(page, "Renew diary", "costs at most", "Renewed", tmp_path)

    await row.get_by_role("link", name="diary").click()
    versions = page.locator("tbody tr")
    await expect(versions.last).to_contain_text("oldest version")
    await expect(versions.first).to_contain_text("1 added, 1 changed, 1 removed")
    await expect(versions.nth(8)).to_contain_text(MARKUP)
    await page.screenshot(path=tmp_path / "versions.png", full_page=True)
    time = (await versions.nth(6).locator("td").first.inner_text()).splitlines()[0]
    assert dds.text("get", "diary/today.txt", "--at", time, "-o", "-") == "night 3"
    await page.get_by_role("button", name=f"Open diary of {time}").click()
    await page.get_by_role("link", name="today.txt").click()
    await expect(page.locator("pre")).to_have_text("night 3")
    await page.goto(f"http://localhost:{port}/#/mine")
    await row.get_by_role("link", name="10 versions").click()
    await confirm(page, f"Remove diary of {time}", f"the version of diary from {time}", "Removed.", tmp_path)
    await expect(versions).to_have_count(9)

    await page.goto(f"http://localhost:{port}/#/mine")
    await page.get_by_text("Recently removed").click()
    removed = page.locator("details").get_by_role("row").filter(has_text="diary").locator("td").nth(1)
    assert dds.json("restore", "diary", "--at", await removed.inner_text(), "--yes")["restored"]
    await page.get_by_label("Undo removals").fill(datetime.now().strftime("%Y-%m-%dT%H:%M"))
    await page.get_by_role("button", name="Go back").click()
    await expect(page.get_by_role("dialog")).to_contain_text(re.compile("nothing to restore|quote:"))
    await page.keyboard.press("Escape")

    dds.run("backup", diary, "--yes")
    for file in sorted(diary.iterdir())[1:]:
        file.unlink()
    assert dds.json("backup", diary, "--yes")
    await page.reload()
    await expect(row.first).to_contain_text("has a suspicious version")
    await row.get_by_role("link", name="diary").click()
    await expect(page.get_by_role("alert")).to_contain_text("is suspicious")
    await expect(versions.first).to_contain_text("9 removed")
    await expect(versions.last).to_contain_text("oldest version")
    await page.screenshot(path=tmp_path / "suspicious.png")
    await page.set_viewport_size({"width": 360, "height": 700})
    assert await page.evaluate("document.documentElement.scrollWidth") <= 360
    await confirm(page, "Accept the changes", "it has shrunk", "Accepted.", tmp_path)
    await expect(page.get_by_role("alert")).to_have_count(0)
    await page.go_back()
    await confirm(page, "Remove diary", "all of diary: 12 versions", "Removed.", tmp_path)
    await expect(page.get_by_role("link", name="diary")).to_have_count(0)
