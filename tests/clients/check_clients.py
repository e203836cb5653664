"""`make clients`: other projects' JavaScript clients and examples/timeline, in Chromium against a paid devnet.

It follows the guide "Build an app". Screenshots are left in .tools/clients.
"""

import asyncio
import json
import re
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from hashlib import sha256
from pathlib import Path
from random import Random

import msgspec
import pytest
from playwright.async_api import Browser, FilePayload, Page, Route, async_playwright, expect

from dds.client.own_node import HISTORY_FILE, load_history
from dds.devnet.guard import guard
from dds.primitives.money import short_tokens
from dds.protocol.node_history import DAY_MS
from dds.runtime.ports import free_ports
from dds.storage.homes.home import NodeHome
from tests.e2e import typist
from tests.e2e.devnet_cli import Program, write_random
from tests.support.network.blossom_kit import Person
from tests.support.pages import GUIDES, REPOSITORY
from tests.support.patience import HANG_S

TOOLS = REPOSITORY / ".tools" / "clients"
PHONE = {"viewport": {"width": 375, "height": 667}, "device_scale_factor": 2, "is_mobile": True, "has_touch": True}
SEEN_S_MAX = 2.0
POSTS_TRIED_MAX = 5  # on a busy machine a post may take longer
PASSPHRASE = "correct horse battery"
PHOTO = """<body style="margin:0"><svg viewBox="0 0 80 40"><linearGradient id="sky" x2="0" y2="1"><stop stop-color="#4a7fd0"/>
<stop offset="1" stop-color="#ffd9a0"/></linearGradient><path d="M0 0h80v40H0z" fill="url(#sky)"/><circle cx="58" cy="21" r="5"
fill="#fff4d6"/><path d="M0 30l16-16 12 11 9-6 17 12 12-5 14 7v7H0z" fill="#47597e"/><path d="M0 34q20-6 40 0t40-1v7H0z"
fill="#223a3a"/></svg>"""
GIF_FRAME = "21f90409140002002c000000000100010000 0202{}0100"  # one pixel, for 200 ms; colour 2 is transparent
ANIMATION = b"GIF89a%b!\xfe\x08my house\0%b;" % (
    bytes.fromhex("01000100810000 ff0000 0000ff 000000 000000"),
    bytes.fromhex("".join(map(GIF_FRAME.format, ("44", "4c", "54")))),
)
FRAMES = """async ([bytes, type]) => {
  const decoder = new ImageDecoder({ data: Uint8Array.from(bytes), type }), frames = [];
  await Promise.all([decoder.tracks.ready, decoder.completed]);
  for (let frameIndex = 0; frameIndex < decoder.tracks.selectedTrack.frameCount; frameIndex++) {
    const { image } = await decoder.decode({ frameIndex }), context = new OffscreenCanvas(1, 1).getContext("2d");
    context.drawImage(image, 0, 0);
    const pixel = [...context.getImageData(0, 0, 1, 1).data].map((each) => Math.round(each / 255));
    frames.push(`${pixel.join("")} ${image.duration}`);
  }
  return frames;
}"""  # of each, the first pixel's RGBA and the microseconds
EARLIER_FEED = """async (texts) => {
  const [{ hex, keysOf, utf8 }, { publish, upload }] = await Promise.all([import("./keys.js"), import("./gateway.js")]);
  const secret = crypto.getRandomValues(new Uint8Array(32)), keys = { ...(await keysOf(secret)), nameTag: ["none"] };
  const posts = texts.map((text, time) => ({ text, time, photo: "" }));
  const hash = await upload(keys, utf8(JSON.stringify({ author: "Early", sequence: 0, posts })), "application/json");
  await publish(keys, hash, 0);
  localStorage.clear();
  const sequences = { [keys.name]: 0 };
  localStorage.timeline = JSON.stringify({ secret: hex(secret), author: "Early", following: [], sequences });
  return [keys.name, keys.nostrKey, hash];
}"""  # what the example's first version stored


@pytest.fixture(scope="module")
def developer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[typist.Machine]:
    machine = typist.Machine(tmp_path_factory.mktemp("app"))
    shutil.copytree(REPOSITORY / "examples", machine.directory / "examples")
    machine.dds = Program(machine.directory / "net")
    with guard(machine.dds.home):
        typist.Page(GUIDES / "build-an-app.md").follow(machine)
        yield machine
        machine.dds.run("devnet", "down", "--purge")


@pytest.fixture
async def browser() -> AsyncIterator[Browser]:
    async with async_playwright() as playwright:
        only_here = "--host-resolver-rules=MAP *localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        made = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[only_here])
        expect.set_options(timeout=HANG_S * 1000)
        yield made
        await made.close()


@contextmanager
def gateway(dds: Program, *options: str) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    with dds.start("--json", "gateway", "run", "--port", 0, *options) as process:
        try:
            assert process.stdout is not None
            yield json.loads(process.stdout.readline())["address"], process
        finally:
            process.kill()


def operator(developer: typist.Machine, directory: Path) -> Program:
    """Another machine with the developer's key."""
    (secret := directory / "passphrase").write_text(PASSPHRASE)
    developer.dds.run("key", "backup", directory / "keys.age", "--passphrase-file", secret)
    (dds := Program(directory / "operator")).run("key", "restore", directory / "keys.age", "--passphrase-file", secret)
    return dds


def stranger(developer: typist.Machine, directory: Path) -> Program:
    (home := directory / "stranger").mkdir(mode=0o700)
    shutil.copy(developer.dds.home / "config.toml", home)
    return Program(home)


async def test_unmodified_clients_publish_from_another_origin(
    developer: typist.Machine, browser: Browser, tmp_path: Path
) -> None:
    with gateway(developer.dds, "--uploads", "anyone") as (own, _), gateway(stranger(developer, tmp_path)) as (other, _):
        page = await browser.new_page()
        await page.goto(f"{other}/ipfs/{developer.dds.text('put', empty_site(tmp_path), '--yes')}/")
        await page.add_script_tag(path=TOOLS / "bundle.js")
        for library in "nostr-tools", "blossom-client-sdk":
            for text in library, library * 150_000:
                told = await page.evaluate("(each) => useBlossom(...each)", [library, own, other, text])
                assert told == {"listed": [sha256(text.encode()).hexdigest()], "isSame": True, "left": [], "isServed": False}
        name = await page.evaluate("(each) => publishName(...each)", [own, "under a name"])
        assert await page.evaluate("(each) => readVerified(...each)", [other, name]) == "under a name"
        assert developer.dds.text("get", f"/ipns/{name}", "-o", "-") == "under a name"
        script = "<!doctype html><title>inert</title><script>document.title = 'it ran'</script>"
        await page.evaluate("(each) => publishName(...each)", [own, script])
        await page.goto(f"{other}/{sha256(script.encode()).hexdigest()}.html")
        assert await page.title() == "inert"


def empty_site(directory: Path) -> Path:
    (site := directory / "site").mkdir()
    (site / "index.html").write_text("<!doctype html><title>clients</title>")
    return site


async def visitor(browser: Browser, url: str, name: str = "", **options: object) -> Page:
    page = await (await browser.new_context(**PHONE, **options)).new_page()
    page.set_default_timeout(HANG_S * 1000)
    await page.goto(url)
    if name:
        await page.get_by_label("Your name").fill(name)
        await page.get_by_role("button", name="Make a key").click()
        await expect(page.locator("#compose")).to_be_visible()
    return page


async def follow(page: Page, address: str) -> None:
    await page.get_by_text("Follow others").click()
    await page.get_by_label("Address to follow").fill(address)
    await page.get_by_role("button", name="Follow", exact=True).click()


async def post(author: Page, reader: Page, text: str, photo: Path | FilePayload | None = None) -> float:
    """Return the seconds from the tap until the reader's page shows it."""
    await author.get_by_label("Text").fill(text)
    await author.get_by_label("Photo").set_input_files(photo or [])
    shown, began_s = reader.locator("article").filter(has_text=text), time.monotonic()
    await author.get_by_role("button", name="Post").click()
    await (shown.locator("img") if photo else shown).wait_for()
    print(f"{text!r} is shown after {(took_s := time.monotonic() - began_s):.2f} s")
    await expect(author.get_by_label("Text")).to_have_value("")
    return took_s


async def delete(author: Page, reader: Page, text: str) -> None:
    await author.locator("article").filter(has_text=text).get_by_role("button", name="Delete").click()
    await expect(reader.get_by_text(text)).to_have_count(0)


async def test_a_timeline_outlives_its_gateway(developer: typist.Machine, browser: Browser, tmp_path: Path) -> None:
    canvas, photo = await browser.new_page(viewport={"width": 1600, "height": 800}), tmp_path / "photo.png"
    await canvas.set_content(PHOTO)
    await canvas.screenshot(path=photo)
    app, first = developer.variables["APP"], operator(developer, tmp_path)
    with gateway(first, "--uploads", "anyone") as (own, process), gateway(stranger(developer, tmp_path)) as (other, _):
        north, south = [await visitor(browser, f"{own}{app}/", name) for name in ("North", "South")]
        addresses = [await each.locator("#address").input_value() for each in (north, south)]
        await follow(north, addresses[1])
        await follow(south, addresses[0])
        for author, reader in (north, south), (south, north):
            for _ in range(POSTS_TRIED_MAX):
                took_s = await post(author, reader, "<b>Not markup</b>")
                await delete(author, reader, "<b>Not markup</b>")
                if took_s < SEEN_S_MAX:
                    break
            assert took_s < SEEN_S_MAX
        await post(north, south, "Sunrise from the ridge.", photo)
        await post(south, north, "Worth the climb. Größer als gedacht!")
        elsewhere = await visitor(browser, f"{other}{app}/")
        await follow(elsewhere, addresses[0])
        await expect(elsewhere.locator("article img")).to_have_count(1)
        await post(north, elsewhere, "Going down now.")
        await expect(south.locator("article")).to_have_count(3)
        for page, name in (north, "north"), (south, "south"):
            await page.screenshot(path=TOOLS / f"{name}.png")
        await south.get_by_text("Follow others").click()
        await expect(south.locator("#following")).to_contain_text("North")
        await south.screenshot(path=TOOLS / "following.png")
        await south.get_by_role("button", name="Unfollow").click()
        await expect(south.locator("article")).to_have_count(1)
        sandboxed = await visitor(browser, f"{own.replace('localhost', '127.0.0.1')}{app}/")
        await expect(sandboxed.get_by_role("alert")).to_contain_text("cannot use your browser's storage")
        process.kill()
        process.wait(HANG_S)
        shutil.rmtree(first.home)
    with gateway(Program(shutil.copytree(tmp_path / "stranger", tmp_path / "new", ignore=only_settings))) as (other, _):
        later = await visitor(browser, f"{other}{app}/?gateway={own}&gateway={other}", color_scheme="dark")
        for address in addresses:
            await follow(later, address)
        await expect(later.locator("article")).to_have_count(3)
        await expect(later.locator("article img")).to_have_js_property("naturalWidth", 1280)
        await later.screenshot(path=TOOLS / "later.png")
        for pattern, warning in (f"{other}/{'[0-9a-f]' * 64}$", "altered data"), (f"{other}/routing/v1/ipns/", "forged record"):
            await later.route(re.compile(pattern), altered)
            await later.reload()
            await expect(later.get_by_role("alert")).to_contain_text(warning)
            await expect(later.locator("article")).to_have_count(0)
        await later.unroute_all(behavior="ignoreErrors")


async def test_a_timeline_keeps_what_users_post_and_not_what_is_taken_down(developer: typist.Machine, browser: Browser) -> None:
    with gateway(developer.dds, "--uploads", "anyone", "--only-own") as (own, _):
        for story in two_tabs, pictures, takedowns, earlier_feeds:
            await story(browser, developer.dds, own, f"{own}{developer.variables['APP']}/")


async def texts_are(page: Page, *texts: str) -> None:
    await expect(page.locator("article p")).to_have_text(list(texts))


async def feed_of(page: Page) -> str:
    asked = "import('./gateway.js').then((gateway) => gateway.resolve(document.getElementById('address').value, -1, 0))"
    return (await page.evaluate(asked))["hash"]


async def moderator(browser: Browser, dds: Program, own: str, query: str) -> Page:
    page = await visitor(browser, f"{own}/#/uploads/{query}")
    await page.get_by_label("Token").fill(dds.text("gateway", "token"))
    await page.get_by_role("button", name="Sign in").click()
    return page


async def two_tabs(browser: Browser, _dds: Program, _own: str, app: str) -> None:
    first = await visitor(browser, app)
    await (second := await first.context.new_page()).goto(app)
    await second.get_by_label("Your name").fill("Second")
    await first.get_by_label("Your name").fill("First")
    await first.get_by_role("button", name="Make a key").click()
    await expect(first.locator("#compose")).to_be_visible()
    address = await first.locator("#address").input_value()
    await second.locator("#start").evaluate("(form) => form.requestSubmit()")
    await expect(second.locator("#compose")).to_be_visible()
    for tab in first, second:
        for number in range(2):  # if both tabs waited for all four, no connection would be left for posting
            await follow(tab, Person(f"{number} in {tab is first}").name)
    for tab in first, second:
        await tab.reload()
        await expect(tab.locator("#address")).to_have_value(address)
        await expect(tab.locator("#following .row")).to_have_count(4)
    await asyncio.gather(post(first, second, "From one tab"), post(second, first, "From another"))
    await first.reload()
    await expect(first.locator("article")).to_have_count(2)


async def pictures(browser: Browser, _dds: Program, _own: str, app: str) -> None:
    page, canvas = await visitor(browser, app, "Painter"), await browser.new_page()
    drawing = '<svg xmlns="http://www.w3.org/2000/svg" width="40" height="40"><circle cx="20" cy="20" r="9"/></svg>'
    await canvas.set_content(drawing)
    for type_, data, frames in (
        ("image/png", await canvas.locator("svg").screenshot(omit_background=True), ["0000"]),
        ("image/svg+xml", drawing.encode(), ["0000"]),
        ("image/gif", ANIMATION, ["1001 200000", "0011 200000", "0000 200000"]),
    ):
        async with page.expect_request(lambda each: each.headers.get("content-type", "").startswith("image/")) as sent:
            await post(page, page, type_, {"name": "picture", "mimeType": type_.replace("gif", "png"), "buffer": data})
        request = await sent.value
        found = await page.evaluate(FRAMES, [list(request.post_data_buffer), request.headers["content-type"]])
        assert [each[: len(frames[0])] for each in found] == frames and b"my house" not in request.post_data_buffer


async def takedowns(browser: Browser, dds: Program, own: str, app: str) -> None:
    author, reader = await visitor(browser, app, "Rude"), await visitor(browser, app)
    await follow(reader, address := await author.locator("#address").input_value())
    await post(author, reader, "An insult")
    replaced = await feed_of(author)
    await post(author, reader, "Harmless")
    assert dds.attempt("gateway", "refuse", replaced) == 1
    page = await moderator(browser, dds, own, address)
    await page.locator(".uploads li").filter(has_text="An insult").get_by_role("button", name="Take down").click()
    await page.get_by_role("dialog").get_by_role("button", name="Take down").click()
    await expect(page.get_by_role("dialog")).to_contain_text("It is taken down")
    await author.reload()
    await post(author, reader, "Sorry")
    for each in author, reader:
        await texts_are(each, "Sorry", "Harmless")
    dds.run("gateway", "refuse", await reader.get_by_role("link", name="Link").first.get_attribute("href"))
    await reader.reload()
    await texts_are(reader, "Harmless")
    dds.run("gateway", "refuse", await feed_of(author))
    await post(author, reader, "Afresh")
    await texts_are(reader, "Afresh")

    link = await reader.get_by_role("link", name="Link").get_attribute("href")
    dds.run("gateway", "block", f"…{address[-6:]}", "--delete")
    await author.get_by_label("Text").fill("Blocked")
    await author.get_by_role("button", name="Post").click()
    await expect(author.get_by_role("alert")).to_contain_text("does not accept uploads")
    assert (await page.request.get(link)).status == 404
    dds.run("gateway", "admit", address)
    await post(author, reader, "Admitted")
    await texts_are(reader, "Admitted")


async def earlier_feeds(browser: Browser, dds: Program, own: str, app: str) -> None:
    author, reader = await visitor(browser, app), await visitor(browser, app)
    for is_taken_down in False, True:
        address, key, feed = await author.evaluate(EARLIER_FEED, ["Older", "Newer"])
        await follow(reader, address)
        await texts_are(reader, "Newer", "Older")
        await expect((await moderator(browser, dds, own, address)).locator(".uploads li")).to_contain_text(key[:12])
        if is_taken_down:
            dds.run("gateway", "refuse", feed)
        await author.reload()
        await expect(author.locator("#address")).to_have_value(address)
        await expect(author.get_by_role("link", name="Link")).to_have_count(0 if is_taken_down else 2)
        await post(author, reader, "Today")
        await texts_are(reader, "Today", *(() if is_taken_down else ("Newer", "Older")))
        await reader.locator("#following button").dispatch_event("click")


async def test_an_operator_finds_an_upload_by_its_link_and_takes_it_down(developer: typist.Machine, browser: Browser) -> None:
    about = "--name", "Hikers' <b>media</b>", "--contact", "abuse@example.net", "--allow-type", "image/*", "--only-own"
    with gateway(developer.dds, "--uploads", "anyone", *about) as (own, _):
        page, links, users = await browser.new_page(viewport={"width": 1000, "height": 720}), [], [Person("one"), Person("two")]
        for number, colour in enumerate(("#4a7fd0", "#c04a7f", "#2a9f8f", "#202050")):
            await page.set_content(PHOTO.replace("#4a7fd0", colour))
            data = await page.locator("svg").screenshot()
            token = users[number % 2].token("upload", sha256(data).hexdigest())
            links.append((await (await page.request.put(f"{own}/upload", data=data, headers=token)).json())["url"])
        phone = await visitor(browser, own)
        for words in about[1], about[3], "image/*, up to 100.0 MiB", "keep their metadata":
            await expect(phone.get_by_label("About this server")).to_contain_text(words)
        await phone.screenshot(path=TOOLS / "about.png", full_page=True)
        assert (await page.request.get(f"{own}/page/home/blobs")).status == 401
        await page.goto(own)
        await page.get_by_role("link", name="Uploads").click()
        await page.get_by_label("Token").fill(developer.dds.text("gateway", "token"))
        await page.get_by_role("button", name="Sign in").click()
        for number in range(len(links)):
            await expect(page.get_by_alt_text("Preview").nth(number)).to_have_js_property("naturalWidth", 1000)
        await page.screenshot(path=TOOLS / "moderation.png")
        for link, verb, status in (links[1], "Take down", 410), (links[0], "Block and erase", 404):
            await page.get_by_label("Link or key").fill(link)
            await page.get_by_role("button", name="Find").click()
            await expect(page.locator(".uploads li")).to_have_count(1)
            await expect(page.locator(".uploads li")).to_contain_text(users[links.index(link)].key[:12])
            await page.get_by_role("button", name=verb).click()
            await expect(page.get_by_role("dialog")).to_contain_text("cannot be undone")
            await page.screenshot(path=TOOLS / f"{verb}.png")
            assert (await page.request.get(link)).status == 200
            await page.get_by_role("dialog").get_by_role("button", name=verb).click()
            await expect(page.locator("main")).to_contain_text("This was")
            await page.get_by_role("button", name="Close").click()
            assert (await page.request.get(link)).status == status
            await page.set_viewport_size(PHONE["viewport"])
        assert [(await page.request.get(link)).status for link in links] == [404, 410, 404, 200]


async def test_my_node_shows_what_the_commands_do(developer: typist.Machine, browser: Browser, tmp_path: Path) -> None:
    own, disk = Program(tmp_path / "volunteer"), tmp_path / "<b>disk"
    invitation = developer.dds.text("network", "invite", "--gift", 200, "--yes")
    with ExitStack() as stack:
        stack.callback(own.attempt, "service", "stop")
        own.run(
            "network", "join", invitation, "--node", "--advertise", f"127.0.0.1:{free_ports(1)[0]}", "--capacity", "1GiB", "-y"
        )
        everywhere = "--class", "custom", "-k", 2, "-m", len(developer.dds.names()) - 1
        developer.dds.run("put", write_random(tmp_path / "film", 8 << 20, seed=1), *everywhere, "--yes")
        own.json_when(lambda told: told["total"]["storage"], "node", "earnings", "--collect")
        own.run("service", "stop")
        add_sample_history(NodeHome(own.home / "node"))
        server = stack.enter_context(own.start("node", "page", "--port", 0))
        stack.callback(server.kill)
        phone = await visitor(browser, url := server.stdout.readline().decode().strip())
        await expect(phone.get_by_label("Health")).to_contain_text("not running")
        await expect(phone.locator("main")).to_contain_text(short_tokens(own.json("node", "earnings")["total"]["earned"]))
        assert (await phone.request.get(f"{url}page/home/node", headers={"Host": "example.org"})).status == 403

        own.run("service", "start")
        own.json_when(lambda told: told["verdict"] == "ok", "node", "status")
        page = await browser.new_page(viewport={"width": 1000, "height": 720})
        await page.goto(url)
        await expect(page.get_by_role("img")).to_have_count(6)
        assert (await page.locator(".plot i").first.bounding_box())["height"] > 10
        await page.screenshot(path=TOOLS / "my-node.png", full_page=True, clip={"x": 0, "y": 0, "width": 1000, "height": 1510})

        disk.mkdir()
        own.run("node", "move", disk)
        own.run("node", "set", "--traffic", "1MB")
        await phone.reload()
        (capped,) = (each for each in own.json("node", "status")["problems"] if each["code"] == "traffic-cap")
        await expect(phone.get_by_label("Health")).to_contain_text(capped["found"])
        await expect(phone.locator("main")).to_contain_text("<b>disk")
        assert await phone.evaluate("document.documentElement.scrollWidth") == PHONE["viewport"]["width"]
        await phone.screenshot(path=TOOLS / "my-node-phone.png", full_page=True)

        with gateway(own) as (public, _):
            assert (await page.request.get(f"{public}/page/home/node")).status == 401
            await page.goto(public)
            await page.get_by_role("link", name="My node").click()
            await page.get_by_label("Token").fill(own.text("gateway", "token"))
            await page.get_by_role("button", name="Sign in").click()
            await expect(page.get_by_label("Health")).to_contain_text(capped["found"])


def add_sample_history(files: NodeHome) -> None:
    """Made-up earlier days, so that the plots have a past."""
    history, draw = load_history(files), Random(1).randint
    for back in range(1, 240):
        day_ms, passed = int(time.time() * 1000) - back * DAY_MS, {9: 5, 10: 11}.get(back, 24)
        history.add(day_ms, storage=(260 - back) * passed * 3_000_000, reads=draw(0, 5 * 10**9), other=draw(0, 10**9))
        history.add(day_ms, sent_bytes=draw(10**8, 2 * 10**9), received_bytes=draw(10**9, 4 * 10**9))
        history.add(day_ms, audits_passed=passed, audits_missed=24 - passed)
    (files.root / HISTORY_FILE).write_bytes(msgspec.json.encode(history))


def only_settings(_directory: str, names: list[str]) -> list[str]:
    return [name for name in names if name != "config.toml"]


async def altered(route: Route) -> None:
    response = await route.fetch()
    body = await response.body()
    await route.fulfill(response=response, body=body[:-1] + bytes([body[-1] ^ 1]))
