"""A compatibility import path for dds.client.client."""

from dds.client.client import *  # noqa: F403 - every name that programs may know
