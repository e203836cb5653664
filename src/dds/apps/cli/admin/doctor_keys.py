"""The checks for a key that is revoked or exposed are in client/_checks/identity.py."""

from dds.client._checks.identity import PROTECT as PROTECT
from dds.client._checks.identity import ROOT_ON_SERVER as ROOT_ON_SERVER
from dds.client._checks.identity import examine_identity as examine_identity
