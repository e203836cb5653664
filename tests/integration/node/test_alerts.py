"""Alerts through a real webhook and a real command, and the arithmetic behind the verdict."""

import json
from datetime import date

import pytest
from aiohttp import web

from dds.client.alerts.delivery import Alerts
from dds.client.alerts.trial import send_trial
from dds.protocol.node_history import DAY_MS, Cap, NodeHistory, cap_reached, month_around
from dds.protocol.verdict import Finding, clock_findings, space_findings
from dds.runtime.http_server import listening
from dds.storage.homes.home import NodeConfig, load_node_config

FULL = {"disk": [Finding("disk-full", "the disk is full", "free some")]}
WELL = {"disk": []}


@pytest.fixture
async def hook():
    async def handle(request):
        if statuses[0] == 200:
            received.append(json.loads(await request.read()))
        return web.Response(status=statuses[0])

    received, statuses = [], [200]
    async with listening(handle, "127.0.0.1", [0]) as port:
        yield f"http://127.0.0.1:{port}/s3cret", received, statuses


async def test_a_problem_is_told_once_and_its_end_once_across_restarts_and_failed_deliveries(tmp_path, hook, caplog):
    url, received, statuses = hook

    async def run(*checks):
        alerts = Alerts(tmp_path, bytes(32))
        for each in checks:
            await alerts.update(NodeConfig("node", "net", alert_url=url), each)
        return [each["state"] for each in received]

    assert await run(WELL, FULL, WELL, WELL) == [], "a flicker"
    statuses[0] = 500
    assert await run(FULL, FULL) == [] and "not delivered" in caplog.text and "s3cret" not in repr(vars(caplog.records[-1]))
    statuses[0] = 200
    assert await run(FULL, FULL, FULL) == await run({}, {}, FULL, WELL, FULL) == ["problem"]
    assert await run(WELL, WELL, WELL) == await run(WELL, WELL) == ["problem", "resolved"]


async def test_a_file_s_name_stays_text_in_both_channels(tmp_path, hook):
    name = f"$(touch {tmp_path}/run) `id` <!channel> @everyone \x1b[2J"
    command = f'cat > {tmp_path}/input; printf %s "$DDS_ALERT_MESSAGE" > {tmp_path}/variable'
    alerts, config = Alerts(tmp_path, bytes(32)), NodeConfig("node", "net", alert_url=hook[0], alert_command=command)
    for _ in range(2):
        await alerts.update(config, {"content": [Finding("content-ends", name, "")]})
    (told,) = hook[1]
    assert told["found"] == name and "<" not in told["text"] and told["content"].count("`") == 2
    assert (tmp_path / "variable").read_text() == told["message"] in (tmp_path / "input").read_text()
    assert "$(touch" in told["message"] and "\x1b" not in told["message"] and not (tmp_path / "run").exists()


async def test_each_service_gets_what_it_needs_and_its_answer_is_shown_without_secrets():
    async def handle(request):
        requests.append((request.headers, dict(request.query), await request.json()))
        return web.Response(status=403 if "services" in request.path else 200, text=f"seen\n{request.path}\x1b")

    requests = []
    paths = (
        "/push/message?token=s3cret",
        "/s3cret",
        "/s3cret?tpl=1&p=1",
        "/api/webhooks/1/s3cret?thread_id=7",
        "/services/s3cret",
    )
    async with listening(handle, "127.0.0.1", [0]) as port:
        trials = [
            await send_trial(NodeConfig("n", "net", alert_url=f"http://127.0.0.1:{port}{each}"), b"", 0) for each in paths
        ]
    gotify, ntfy, own_template, discord, slack = requests
    assert gotify[2]["priority"] == 8 and "priority" not in slack[2]
    headers = [ntfy[0][f"X-{each}"] for each in ("Template", "Message", "Title", "Priority")]
    assert headers == ["yes", "{{.message}}", "DDS home on net: test", "high"] and ntfy[2]["message"]
    assert "X-Message" not in own_template[0] and "X-Priority" not in own_template[0]
    assert discord[1] == {"thread_id": "7", "wait": "true"}
    assert trials[1].answers == {"webhook": "200 seen /***\\x1b"} and "s3cret" not in str(trials)
    assert "403" in trials[-1].failures["webhook"] and "seen" in trials[-1].answers["webhook"]


def test_a_filled_capacity_is_healthy_and_one_wrong_peer_does_not_blame_the_clock():
    cases = (0, 1 << 20), (1 << 39, 0), (1 << 39, 1 << 30)
    assert [[one.code for one in space_findings(1 << 40, *each)] for each in cases] == [[], ["disk-full"], ["disk-low"]]
    assert not clock_findings([10**7, 5]) and "ahead" in clock_findings([-(10**7), -(10**7), 5])[0].found


def test_the_cap_s_steps_and_months():
    assert [cap_reached(used, 100) for used in (79, 80, 95, 100)] == list(Cap) and not cap_reached(10**15, 0)
    assert month_around(date(2028, 3, 1), 31) == (date(2028, 2, 29), date(2028, 3, 31))
    assert month_around(date(2028, 1, 4), 5) == (date(2027, 12, 5), date(2028, 1, 5))


def test_years_of_history_stay_small_and_keep_their_totals():
    history = NodeHistory()
    for day in range(3650):
        history.add(day * DAY_MS, storage=3, penalties=1)
    history.merge_old()
    assert len(history.days) < 520 and history.total()["earned"] == 7300
    assert history.total(*month_around(date(1970, 2, 9)))["storage"] == 3 * 28


@pytest.mark.parametrize(("typed", "rate"), [('"10 Mbit"', 1_250_000), ('"2 MB/s"', 2_000_000), ("5000", 5000), ('"none"', 0)])
def test_rates_in_node_toml_as_people_type_them(tmp_path, typed, rate):
    text = f'name = "a"\nnetwork = "b"\nupload_bytes_per_s = {typed}\nmonthly_traffic_bytes = "1 TB/month"'
    (tmp_path / "node.toml").write_text(text)
    config = load_node_config(tmp_path / "node.toml")
    assert (config.upload_bytes_per_s, config.monthly_traffic_bytes) == (rate, 10**12)
