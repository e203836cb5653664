"""The checks of a home, for `dds doctor`, `dds status` and the gateway's page. Source: docs/manual/monitoring.md."""
