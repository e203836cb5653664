"""Checks possession proofs (folds) against each other: the correct folds of a segment form a Reed-Solomon codeword.

A fold that disagrees is not yet a verdict: the publisher may have encoded the segment incorrectly, which only the data can show
(client/maintenance/audit/segment.py).
Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain

from dds.erasure.error_locator import wrong_by_column
from dds.erasure.reed_solomon import decode


def agreeing(k: int, m: int, folds: Mapping[int, bytes]) -> frozenset[int]:
    """The indices whose folds lie on one codeword; empty unless that covers (r + k) / 2 of the r folds, and so is unique.

    Any k folds fit some codeword. If a folds agree, either all are correct, or at least a - k + 1 were forged to fit.
    """
    if len(folds) <= k:
        return frozenset()
    trusted = set(folds)
    for wrong in chain([set[int]()], wrong_by_column(k, folds)):
        if trusted != set(folds) and not wrong & trusted:
            continue
        trusted -= wrong
        if 2 * len(trusted) < len(folds) + k:
            break
        word = decode(k, m, {index: folds[index] for index in sorted(trusted)[:k]}, list(folds))
        same = frozenset(index for index in folds if word[index] == folds[index])
        if 2 * len(same) >= len(folds) + k:
            return same
    return frozenset()
