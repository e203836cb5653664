"""A daemon's metrics, kept and rendered by prometheus_client.

Gauges are callables evaluated at scrape time, so an idle node does no work for them. Labels come only from small fixed sets
(route templates, status codes), never from peer input, so the page stays small.

Source: Prometheus text exposition format, version 0.0.4.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

import prometheus_client
from prometheus_client.core import Metric

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
SECONDS_BUCKETS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


prometheus_client.disable_created_metrics()  # type: ignore[no-untyped-call]  # the library has no annotation for it


@dataclass(frozen=True, slots=True)
class Counter:
    _metric: prometheus_client.Counter

    def add(self, amount: float = 1, *values: str) -> None:
        (self._metric.labels(*values) if values else self._metric).inc(amount)


@dataclass(frozen=True, slots=True, eq=False)
class _Sampled:
    """Values kept elsewhere and read at scrape time, one per combination of label values."""

    kind: str
    name: str
    help_text: str
    labels: Sequence[str]
    read: Callable[[], Mapping[tuple[str, ...], float]]

    def collect(self) -> Iterator[Metric]:
        metric = Metric(self.name.removesuffix("_total") if self.kind == "counter" else self.name, self.help_text, self.kind)
        for values, value in sorted(self.read().items()):
            metric.add_sample(self.name, dict(zip(self.labels, values, strict=True)), value)
        yield metric


class Registry:
    """The metrics of one daemon, in the order in which they were added."""

    def __init__(self) -> None:
        self._registry = prometheus_client.CollectorRegistry()
        self._add = self._registry.register

    def counter(self, name: str, help_text: str, *labels: str) -> Counter:
        return Counter(prometheus_client.Counter(name, help_text, labels, registry=self._registry))

    def histogram(self, name: str, help_text: str, bounds: Sequence[float] = SECONDS_BUCKETS) -> prometheus_client.Histogram:
        return prometheus_client.Histogram(name, help_text, buckets=bounds, registry=self._registry)

    def gauge(self, name: str, help_text: str, read: Callable[[], float | None]) -> None:
        """Add a value that is read at scrape time, and omitted while it is None."""

        def sample() -> dict[tuple[str, ...], float]:
            value = read()
            return {} if value is None else {(): value}

        self._add(_Sampled("gauge", name, help_text, (), sample))

    def gauges(self, name: str, help_text: str, label: str, read: Callable[[], Mapping[str, float]]) -> None:
        """One value per value of `label`, read at the scrape."""
        self._add(_Sampled("gauge", name, help_text, (label,), lambda: {(key,): value for key, value in read().items()}))

    def totals(
        self, name: str, help_text: str, labels: Sequence[str], read: Callable[[], Mapping[tuple[str, ...], float]]
    ) -> None:
        """Counters that another module keeps."""
        self._add(_Sampled("counter", name, help_text, labels, read))

    def total(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """One counter that another module keeps."""
        self._add(_Sampled("counter", name, help_text, (), lambda: {(): read()}))

    def render(self) -> str:
        """The whole page."""
        return prometheus_client.generate_latest(self._registry).decode()
