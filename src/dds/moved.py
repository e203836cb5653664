"""Modules that have moved since a release, so that programs can still import them by their old names.

`dds/__init__.py` asks here only for a module that does not exist. DDS itself never uses the old names.
"""

from __future__ import annotations

from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

MODULES: Final[dict[str, str]] = {  # old name: new name
    "dds.client.mend": "dds.client.repair",
    "dds.client.mend.contents": "dds.client.repair.contents",
    "dds.client.mend.explaining": "dds.client.repair.explain",
    "dds.client.mend.holdings": "dds.client.repair.holdings",
    "dds.client.mend.new_share": "dds.client.repair.new_share",
    "dds.client.mend.places": "dds.client.repair.places",
    "dds.client.mend.results": "dds.client.repair.results",
    "dds.client.mend.segment_mend": "dds.client.repair.segment",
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
    def exec_module(self, module: ModuleType) -> None:
        target = vars(import_module(MODULES[module.__name__]))
        vars(module).update({name: value for name, value in target.items() if not name.startswith("__")})
        vars(module).update({old: target[new] for old, new in NAMES.get(module.__name__, {}).items()})


def spec_of(name: str) -> ModuleSpec | None:
    """How to import a module by its old name; None if no module had that name."""
    if name not in MODULES:
        return None
    return ModuleSpec(name, _Alias(), is_package=any(old.startswith(f"{name}.") for old in MODULES))
