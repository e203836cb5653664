"""The collector is paused while modules load."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from dds.runtime import loading


@pytest.mark.parametrize("is_enabled", [True, False])
def test_the_collector_is_left_as_it_was_even_if_an_import_fails(is_enabled: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loading, "gc", collector := Mock(isenabled=lambda: is_enabled))
    with pytest.raises(ImportError), loading.loading_modules():
        raise ImportError
    assert [name for name, *_ in collector.method_calls] == ["disable", "freeze", *["enable"] * is_enabled]
