"""Modules that have moved since a release, so that programs can still import and run them by their old names.

`dds/__init__.py` asks here only for a module that does not exist. DDS itself never uses the old names.
"""

from __future__ import annotations

from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Final

SPLIT: Final[dict[str, tuple[str, ...]]] = {  # packages whose modules kept their names in one of these subpackages
    "dds.apps.cli": ("admin", "common", "content", "ledgers", "money", "nodes"),
    "dds.storage": ("client_state", "disk", "fragments", "homes", "ledger_state", "node_state", "trees"),
}
PACKAGES: Final[dict[str, str]] = {"dds.apps.soak": "dds.harness.soak", "dds.sim": "dds.harness.sim"}  # moved whole
MODULES: Final[dict[str, str]] = {  # old name: new name
    "dds.client.move.restripe": "dds.client.write.restripe",
    "dds.apps.decade": "dds.harness.decade",
    "dds.apps.demo": "dds.harness.demo.__main__",
    "dds.apps.demo_files": "dds.harness.demo.files",
    "dds.apps.demo_heal": "dds.harness.demo.repair",
    "dds.apps.demo_ledger": "dds.harness.demo.ledger",
    "dds.apps.demo_stage": "dds.harness.demo.stage",
    "dds.apps.outages": "dds.harness.outages",
    "dds.apps.simulate": "dds.harness.simulate",
    "dds.client.mend": "dds.client.repair",
    "dds.client.mend.contents": "dds.client.repair.contents",
    "dds.client.mend.explaining": "dds.client.repair.explain",
    "dds.client.mend.holdings": "dds.client.repair.holdings",
    "dds.client.mend.new_share": "dds.client.repair.new_share",
    "dds.client.mend.places": "dds.client.repair.places",
    "dds.client.mend.results": "dds.client.repair.results",
    "dds.client.mend.segment_mend": "dds.client.repair.segment",
    "dds.gateway.file_streams": "dds.runtime.file_streams",
    "dds.gateway.ipns_record": "dds.wire.ipns",
    "dds.gateway.name_text": "dds.primitives.ipns_names",
    "dds.gateway.proxies": "dds.runtime.proxies",
    "dds.node.heal": "dds.node.repair",
    "dds.node.heal.absence": "dds.node.repair.absence",
    "dds.node.heal.assigned_here": "dds.node.repair.inventory",
    "dds.node.heal.handing_over": "dds.node.exit.handover",
    "dds.node.heal.leaving": "dds.node.exit.graceful",
    "dds.node.heal.leaving_free": "dds.node.exit.unpaid",
    "dds.node.heal.leaving_ledger": "dds.node.exit.paid",
    "dds.node.heal.manifests": "dds.node.repair.manifests",
    "dds.node.heal.own_client": "dds.node.repair.own_client",
    "dds.node.heal.own_losses": "dds.node.repair.own_losses",
    "dds.node.heal.part": "dds.node.repair.service",
    "dds.node.heal.refusing": "dds.node.denylist",
    "dds.node.home.mending": "dds.node.repair.home",
    "dds.protocol.healing": "dds.protocol.repair.policy",
    "dds.protocol.lacking": "dds.protocol.repair.health",
    "dds.protocol.repair_queue": "dds.protocol.repair.queue",
}
NAMES: Final[dict[str, dict[str, str]]] = {  # by old module, what was renamed in it
    "dds.client.mend.segment_mend": {
        "Mended": "SegmentReport",
        "look": "check_segment",
        "mend": "repair_segment",
        "mend_for_put": "repair_for_put",
    },
    "dds.node.heal.absence": {"Absence": "AbsenceWatcher"},
    "dds.node.heal.leaving": {"Leaving": "GracefulExit"},
    "dds.node.heal.leaving_free": {"LeavingFree": "UnpaidExit"},
    "dds.node.heal.leaving_ledger": {"LeavingLedger": "PaidExit"},
    "dds.node.heal.own_client": {"HealParts": "RepairContext"},
    "dds.node.heal.part": {"Healing": "NodeRepair"},
    "dds.node.heal.refusing": {"Refusing": "Denylist"},
    "dds.node.home.mending": {"Mending": "HomeRepair"},
}


class _Alias(Loader):
    def __init__(self, new: str) -> None:
        self._new = new

    def exec_module(self, module: ModuleType) -> None:
        target = vars(import_module(self._new))
        vars(module).update({name: value for name, value in target.items() if not name.startswith("__")})
        vars(module).update({old: target[new] for old, new in NAMES.get(module.__name__, {}).items()})

    def get_code(self, name: str) -> CodeType:
        """What `python -m` runs under the old name."""
        return compile(f"import runpy; runpy.run_module({self._new!r}, run_name='__main__', alter_sys=True)", name, "exec")


def _candidates(name: str) -> list[str]:
    if name in MODULES:
        return [MODULES[name]]
    package, _, module = name.rpartition(".")
    if package in SPLIT:
        return [f"{package}.{subpackage}.{module}" for subpackage in SPLIT[package]]
    return [new + name.removeprefix(old) for old, new in PACKAGES.items() if f"{name}.".startswith(f"{old}.")]


def spec_of(name: str) -> ModuleSpec | None:
    """How to import a module by its old name; None if no module had that name."""
    for new in _candidates(name):
        if found := find_spec(new):
            return ModuleSpec(name, _Alias(new), is_package=found.submodule_search_locations is not None)
    return None
