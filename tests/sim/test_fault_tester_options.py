"""No option of a command that the fault tester runs is overlooked."""

import ast
from collections import defaultdict
from pathlib import Path

import typer

from dds.apps.cli.main import build
from harness.sim import tester
from harness.sim.tester.backups import POLICIES
from harness.sim.tester.options import OPTIONS
from tests.sim.test_fault_tester import READ_ONLY, driven, named

ANYWHERE = {
    "it changes only what is shown": "--json --quiet --verbose --help --dry-run",
    "it chooses who acts, or how fast": "--home --wallet --limit-rate",
    "it answers a question": "--yes --allow-degraded",
}
LEFT_OUT = {
    "it decides only when a run starts; test_scheduled_backups.py runs it": {"backup": "--every --at --schedules --wait"},
    "it reads patterns that the tester gives with --exclude": {"backup": "--exclude-file"},
    "it chooses who signs; test_stolen_account.py runs it": {"wallet notice": "--backup --passphrase-file"},
    "it selects versions, which the tester names by their ContentIDs; test_versions.py runs it": {"rm": "--at --all-versions"},
    "the tester draws it for a backup, which is a put; test_histories.py runs it": {"put": "--name"},
    "it changes only what is shown": {
        "endow": "--show",
        "fund propose": "--for",
        "gateway refuse": "--list --why",
        "gateway run": "--name --contact --request-log",
        "node fsck": "--deep",
        "s3 run": "--request-log",
        "share": "--list",
    },
    "it gives up a promise on purpose": {
        "catalog sync": "--rebuild --give-up-unreachable",
        "gateway repair": "--give-up-unreachable",
        "s3 repair": "--give-up-unreachable",
        "compact": "--only-home",
        "key restore": "--replace",
        "key protect": "--give-up-unreachable",
        "key revoke": "--give-up-unreachable",
        "ledger appoint": "--without-majority",
        "publish": "--allow-empty --give-up-unreachable",
        "rm": "--force",
        "site revoke": "--discard",
    },
    "it concerns sockets, HTTP or a replicated ledger, which the tester replaces": {
        "gateway run": "--host --port --domain --dns --trusted-proxy --denylist --only-own --visitor-rate --workers"
        " --publisher --certificate-limit --wildcard",
        "ledger appoint": "--host",
        "ledger prepare": "--host --port --engine",
        "ledger propose": "--engine",
        "network join": "--node --archive --advertise --port --capacity --region --operator --node-name",
        "node set": "--advertise",
        "s3 run": "--host --port --domain --trusted-proxy",
    },
    "it limits what a gateway accepts, and a refused upload promises nothing": {
        "gateway admit": "--quota",
        "gateway run": "--uploads --max-upload --key-quota --total-quota --key-rate --total-rate --allow-type",
    },
    "it matters only beyond the free allowance for reads": {
        "gateway run": "--read-limit",
        "s3 run": "--read-limit",
        "sponsor": "--edge --edge-share",
    },
    "it chooses a key or its money; test_working_keys.py runs it": {
        "key protect": "--budget",
        "key revoke": "--budget",
        "key add": "--out",
        "key restore": "--name --root",
    },
    "it moves nothing": {"endow": "--spend"},
    "it only opens the backup": dict.fromkeys(
        ("site key", "site revoke", "site set", "key protect", "key revoke", "key add", "key fund"),
        "--backup --passphrase-file",
    ),
    "it only fills in an operator's transaction": {
        "ledger vote": "--withdraw --against",
        "node join": "--bond --pool --ask --term --payout",
        "node set": "--price --term",
        "stake ask": "--term --capacity",
        "stake register": "--ask --term --capacity --payout",
    },
    "it changes an outcome that the oracle cannot predict yet": {
        "gateway refuse": "--remove",
        "ledger appoint": "--cancel",
        "node leave": "--cancel",
        "node move": "--disk",
        "node set": "--role --traffic-reset-day",
        "s3 publish": "--name --prefix --public-only",
        "s3 run": "--read-only --renew-limit",
    },
}


def literals(node, scope, seen):
    """Yield the strings in an expression, and in the assignments and plain functions that it names."""
    for each in ast.walk(node):
        name = getattr(each, "id", None) or getattr(each, "attr", None)
        if isinstance(each, ast.Constant) and isinstance(each.value, str):
            yield each.value
        elif name in scope and name not in seen:
            seen.add(name)
            yield from (text for value in scope[name] for text in literals(value, scope, seen))


def definitions(nodes):
    found = defaultdict(list)
    for node in nodes:
        if isinstance(node, ast.FunctionDef):
            found[node.name] += [each for each in ast.walk(node) if isinstance(each, ast.Return)]
        elif isinstance(node, ast.Assign | ast.AnnAssign) and node.value and not isinstance(node.value, ast.Await):
            for name in ast.walk(node.targets[0] if isinstance(node, ast.Assign) else node.target):
                if isinstance(name, ast.Name) and isinstance(name.ctx, ast.Store):
                    found[name.id].append(node.value)
    return found


def drawn():
    """The words that the tester passes to each command."""
    words = defaultdict(set, {command: {each[0] for each in options} for command, options in OPTIONS.items()})
    words["backup"].update(*POLICIES)
    modules = [ast.parse(file.read_text()) for file in Path(tester.__file__).parent.rglob("*.py")]
    functions = definitions(each for module in modules for each in ast.walk(module) if isinstance(each, ast.FunctionDef))
    for module in modules:
        for function in (each for each in ast.walk(module) if isinstance(each, ast.AsyncFunctionDef)):
            scope = functions | definitions([*module.body, *ast.walk(function)])
            for call in (each for each in ast.walk(function) if isinstance(each, ast.Call)):
                if (method := getattr(call.func, "attr", "")) in ("dds", "launch", "_put"):
                    command = "put" if method == "_put" else getattr(call.args[1], "value", "")
                    words[command].update(text for each in call.args[2:] for text in literals(each, scope, set()))
    return words


def options_of(command):
    """Yield the spellings of each option. Both sides of a switch are one option."""
    found = typer.main.get_command(build(command.split()[0]))
    for word in command.split():
        found = found.commands[word]
    for each in found.params:
        if each.param_type_name == "option" and not each.hidden:
            yield [*sorted(each.opts, key=len, reverse=True), *each.secondary_opts]


def test_every_option_is_drawn_or_has_a_reason():
    words = drawn()
    harmless = set(" ".join(ANYWHERE.values()).split())
    undrawn = {
        f"{command} {spellings[0]}"
        for command in driven() - named(READ_ONLY)
        for spellings in options_of(command)
        if (words[command] | harmless).isdisjoint(spellings)
    }
    left_out = {
        f"{command} {option}" for table in LEFT_OUT.values() for command, text in table.items() for option in text.split()
    }
    assert undrawn == left_out


def test_only_options_that_exist_are_added():
    for command, options in OPTIONS.items():
        assert command in driven()
        assert {each[0] for each in options} <= {name for spellings in options_of(command) for name in spellings}
