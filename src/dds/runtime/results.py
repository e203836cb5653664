"""A compatibility import path for dds.client.results."""

from dds.client.results import *  # noqa: F403 - every name that programs may know
