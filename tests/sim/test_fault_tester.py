"""The fault tester: a seed passes and replays, and no command that changes data or money is overlooked."""

import ast
import os
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from dds.apps.cli.common import exits
from harness import simulate
from harness.sim import tester
from harness.sim.tester.history import Violation
from harness.sim.tester.lines import LINE_FAULTS, drawn_lines
from harness.sim.tester.oracle import Object, Promises, Register, instant
from harness.sim.tester.outcomes import check_refusal, rarely_successful
from harness.sim.tester.preludes.table import PRELUDES
from harness.sim.tester.retention import BY_OPTION, DAY_MS, LAST_STATE, RECENT, Attempt, promised_runs
from harness.sim.tester.seeds import (
    BACKUP_STORIES,
    ERRAND_SEEDS,
    THEMES,
    Options,
    backup_story_of,
    has_backups,
    has_edits,
    is_protected,
    plan_of,
    prelude_of,
)

ROOT = Path(__file__).parents[2]
READ_ONLY = """
    audit, cache status, catalog status, cid, contract list, contract show, daemon status, devnet status, doctor, explain,
    export, get, key link, key list, ledger checkpoint, ledger export, ledger status, ledger verify, list, ls, market asks,
    market price, market quote, node earnings, node status, placement explain, plan, policy check, policy explain,
    policy show, s3 key list, s3 key show, s3 list, site history, site list, stake show, stat, tier log, tier status, top,
    verify-evidence, version, wallet list, wallet show, node workers, daemon workers,
    job list, gateway users, ledger hosts, node page, key status, versions, status
"""
LEFT_OUT = {
    "it starts or stops processes, which the tester does itself on the same code": """
        daemon start, daemon stop, ledger run, node run, service install, service start, service stop, devnet down, devnet kill,
        devnet outage, devnet pause, devnet resume, devnet start, devnet up""",
    "it writes settings and keys on its own machine only": """
        cache clear, gateway reader, gateway token, ledger init, ledger invite, alerts, node init,
        gateway setup, s3 setup, network gateways, policy init, wallet grant, wallet new""",
    "it needs real sockets; the tester founds its network from a genesis, and nodes stake with `node join`": """
        network create""",
    "it needs a replicated ledger or an archive host, and the tester has one embedded ledger": """
        ledger archive, ledger join, ledger restore""",
    "at a terminal it runs commands that the tester drives, and elsewhere it changes nothing; test_setup.py runs it": "setup",
    "it gives up a promise on purpose": "catalog off, node refuse",
    "it is one transaction, which the ledger's property tests draw at random": """
        stake retire""",
    "it adds each file with the same call as an upload": "gateway import",
    "it changes a setting of the store through the same commit as an object": "s3 key add, s3 key revoke",
}


def named(text):
    return {each.strip() for each in text.split(",")}


def driven():
    """The second argument of the tester's calls of `dds` and `launch`."""
    calls = (node for file in Path(tester.__file__).parent.rglob("*.py") for node in ast.walk(ast.parse(file.read_text())))
    calls = (each for each in calls if isinstance(each, ast.Call) and getattr(each.func, "attr", "") in ("dds", "launch"))
    return {each.args[1].value for each in calls if isinstance(each.args[1], ast.Constant)}


def sim(*words, hash_seed="0"):
    """With any other hash seed the tester restarts itself."""
    command, environment = [sys.executable, "-m", "harness.simulate", *words], os.environ | {"PYTHONHASHSEED": hash_seed}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_every_command_is_in_the_tester_or_changes_nothing_or_has_a_reason():
    titles = re.findall(
        r"^#+ dds (.+)$", (ROOT / "docs/manual/commands.md").read_text(), re.MULTILINE
    )  # another test checks it
    commands = {title for title in titles if not any(other.startswith(f"{title} ") for other in titles)}
    left_out = set().union(*map(named, LEFT_OUT.values()))
    assert commands == driven() | named(READ_ONLY) | left_out
    assert not left_out & driven()


def test_a_seed_keeps_every_promise_and_replays_exactly():
    """`make sim RUNS=10` plays more."""
    features = [f"--feature={each}" for each in ("objects", "bucket", "posts", "sites", "backups")]
    done, again = (sim("--seed", "3", "--nodes", "5", "--log", "info", *features, hash_seed=each) for each in "01")
    assert done.returncode == exits.OK and "1 of 1 seeds kept every" in done.stdout, done.stdout + done.stderr
    assert all(f"{what} read back" in done.stdout for what in ("objects", "sites", "buckets", "backups"))
    first, second = (re.sub(r"dds-sim-\w+", "", each.stdout.partition("seed 3: ")[0]) for each in (done, again))
    assert first.count("\n") > 50 and first == second


def test_what_has_expired_is_revived_when_its_owner_returns():
    done = sim("--seed", "1", "--nodes", "5", "--fault", "expiry", "--feature", "objects", "--steps", "1")
    assert done.returncode == exits.OK and "revivals" in done.stdout, done.stdout + done.stderr


def test_a_new_home_checks_what_status_calls_safe():
    words = "--seed 5 --nodes 4 --steps 4 --feature objects --fault outages --status --backup --no-renew"
    done = sim(*words.split())
    assert done.returncode == exits.OK, done.stdout + done.stderr
    for count in ("held during faults", "held after the stated losses", "users without automatic renewal"):
        assert f"{count}: " in done.stdout, done.stdout


def test_a_download_beyond_the_allowance_stays_within_its_quote():
    done = sim("--seed", "17", "--story", "paid_read", "--steps", "1")
    assert done.returncode == exits.OK and "exceeds today's free allowance" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize("name", ["stake_by_hand", "false_proofs", "one_disk_of_two", "deleted_bucket"])
def test_a_prelude_has_its_outcome(name):
    done = sim("--story", name, "--steps", "1")
    assert done.returncode == exits.OK and "the prelude is over" in done.stdout, done.stdout + done.stderr


def test_the_backup_undoes_all_that_a_copied_working_key_has_done():
    done = sim("--story", "theft", "--nodes", "4", "--steps", "1")
    assert done.returncode == exits.OK and "thefts undone" in done.stdout, done.stdout + done.stderr


def test_any_16_consecutive_seeds_have_each_theme_with_and_without_a_working_key():
    for first in range(16):
        drawn = {(plan_of(seed, Options()).theme, is_protected(seed, Options())) for seed in range(first, first + 16)}
        assert len(drawn) == 2 * len(THEMES)


def test_an_erasure_may_be_undone_only_if_it_came_after_the_chosen_time():
    promises = Promises()
    for name, at_ms in ("early", 100), ("late", 300):
        promises.objects[name] = Object(name=name, content=name, files={"": name.encode()})
        promises.erasures[name] = at_ms
    promises.allow_erased_since(200)
    row = {"term": "paid", "in_grace": False, "paid_until_ms": 10**9, "stored_until_ms": 10**9}
    promises.returned([{"content": name, **row} for name in ("early", "late")])
    assert promises.erased() == ["early"]
    assert [each.content for each in promises.due(0, instant())] == ["late"]


def test_any_200_consecutive_seeds_play_each_prelude_twice():
    for first in range(ERRAND_SEEDS):
        played = Counter(prelude.name for seed in range(first, first + 200) if (prelude := prelude_of(seed)))
        assert min(played[name] for name in PRELUDES) >= 2


def test_200_seeds_draw_each_fault_of_home_lines():
    seeds = [seed for seed in range(200) if not (THEMES[seed % len(THEMES)] or prelude_of(seed))]
    drawn = Counter(kind for seed in seeds for kind in drawn_lines(seed, is_theme=True).kinds)
    assert min(drawn[kind] for kind in LINE_FAULTS) >= 2


def test_nodes_on_home_lines_are_read_or_else_replaced():
    faults = [f"--fault={each}" for each in LINE_FAULTS]
    done = sim("--seed", "1", "--nodes", "5", "--steps", "1", "--feature", "objects", *faults)
    assert done.returncode == exits.OK and "unreadable holders replaced" in done.stdout, done.stdout + done.stderr


def test_200_seeds_fill_disks_that_differ_a_hundredfold():
    drawn = [plan.sizes() for seed in range(200) if (plan := plan_of(seed, Options()).disks)]
    assert len(drawn) >= 10 and any(max(each) >= 100 * min(each) for each in drawn)


@pytest.mark.parametrize(
    ("number", "outcome"), [("141", "networks filled"), pytest.param("155", "lost nodes repaired", marks=pytest.mark.full)]
)
def test_unequal_disks_keep_their_promises_as_they_fill(number, outcome):
    done = sim("--seed", number, "--steps", "1", "--feature", "objects", "--fault", "full-disks")
    assert done.returncode == exits.OK and outcome in done.stdout, done.stdout + done.stderr


def test_servers_that_read_their_index_on_demand_keep_every_promise():
    features = [f"--feature={each}" for each in ("bucket", "uploads", "small-frames")]
    done = sim("--seed", "1", "--nodes", "4", "--fault", "homes", "--steps", "8", *features)
    assert done.returncode == exits.OK and "index frames" in done.stdout, done.stdout + done.stderr


def test_backups_and_shares_outlast_their_homes():
    done = sim("--seed", "4", "--nodes", "4", "--fault", "homes", "--feature", "backups", "--steps", "6")
    assert done.returncode == exits.OK and "versions removed by retention" in done.stdout, done.stdout + done.stderr


def test_200_seeds_have_each_story_of_backups_with_and_without_a_working_key():
    seeds = [seed for seed in range(200) if has_backups(seed, Options())]
    drawn = Counter(is_protected(seed, Options()) for seed in seeds)
    assert min(drawn[True], drawn[False]) >= 20
    assert len({(backup_story_of(seed), is_protected(seed, Options())) for seed in seeds}) == 2 * len(BACKUP_STORIES)


def test_edits_outlast_their_homes():
    done = sim("--seed", "1", "--nodes", "4", "--fault", "homes", "--feature", "edits", "--steps", "4")
    assert done.returncode == exits.OK and "edited versions read back" in done.stdout, done.stdout + done.stderr


@pytest.mark.full
def test_a_history_keeps_its_date_when_edits_race():
    done = sim("--seed", "9800203", "--feature", "edits", "--fault", "full-disks", "--steps", "5")
    assert done.returncode == exits.OK and "edited versions read back" in done.stdout, done.stdout + done.stderr


def test_200_seeds_have_edits_with_each_theme_with_and_without_a_working_key():
    seeds = [seed for seed in range(200) if has_edits(seed, Options())]
    assert len({(plan_of(seed, Options()).theme, is_protected(seed, Options())) for seed in seeds}) == 2 * len(THEMES)


def noons(source, policy, *days):
    return [Attempt(source, (at, at + 1000), policy) for at in (DAY_MS * each + DAY_MS // 2 for each in days)]


def test_a_run_is_promised_only_if_no_later_attempt_may_have_replaced_it():
    assert promised_runs(noons("laptop", {"--keep-within": 3}, 10, 11, 11, 13)).keys() == {1, 2, 3}
    *runs, last = noons("laptop", {"--keep-last": 1, "--keep-daily": 2}, 10, 11, 11, 13)
    assert promised_runs([*runs, last]) == {2: BY_OPTION, 3: LAST_STATE}
    assert promised_runs([*runs, last._replace(span=(runs[-1].span[1], last.span[1]))]).keys() == {3}


def test_the_default_promises_60_days_and_every_policy_the_last_state_of_each_source():
    runs = [*noons("desktop", {}, 1, 2), *noons("laptop", {}, 39, 41, 42), *noons("server", {"--keep-last": 2}, 98, 99, 100)]
    last_states = dict.fromkeys((1, 4, 7), LAST_STATE)
    assert promised_runs(runs) == {3: RECENT, 6: BY_OPTION, **last_states}
    assert promised_runs(runs, clock_error_ms=DAY_MS) == last_states


def test_uploads_outlast_their_gateways():
    done = sim("--seed", "1", "--nodes", "4", "--fault", "homes", "--feature", "uploads")
    assert done.returncode == exits.OK and "blobs read back" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize("wrong", [["--runs", "0"], ["--seed", "-1"], ["--seed", "x"], ["--feature", "mail"]])
def test_wrong_arguments_are_refused(wrong):
    with pytest.raises(SystemExit) as ended:
        simulate.main(wrong)
    assert ended.value.code == exits.BAD_INPUT


def test_a_listing_extends_a_promise_and_never_shortens_it():
    promises = Promises()
    photo = promises.objects["photo"] = Object(until_ms=500, content="a")
    for paid_ms, promised_ms in ((100, 500), (900, 900), (500, 900)):
        promises.listed(
            [{"content": "a", "term": "paid", "in_grace": False, "paid_until_ms": paid_ms, "stored_until_ms": 2000}]
        )
        assert (photo.until_ms, photo.renewed_ms) == (promised_ms, 0)


def test_an_operation_that_hardly_ever_succeeds_is_reported():
    counts = Counter({"move": 15, "move failed": 14, "put": 100, "put failed": 40, "rare": 2, "rare failed": 2})
    assert rarely_successful(counts) == ["move failed 14 times of 15"]


def test_a_refusal_is_excused_only_for_its_own_command():
    check_refusal("site rollback", "blog keeps no earlier version")
    for command, why in (("site rollback", "the ledger is unreachable"), ("put", "blog keeps no earlier version")):
        with pytest.raises(Violation, match="healthy network"):
            check_refusal(command, why)


def test_only_an_acknowledged_write_replaces_and_only_what_had_ended_before_it():
    register = Register("first")
    register.begin("failed")
    slow, fast = register.begin("slow"), register.begin("fast")
    fast.acknowledge()
    slow.acknowledge()
    assert register.allowed() == ["failed", "slow", "fast"]
    read_began, last = instant(), register.begin("last")
    last.acknowledge()
    assert register.allowed(read_began) == ["failed", "slow", "fast", "last"]
    assert register.allowed() == ["failed", "last"]
