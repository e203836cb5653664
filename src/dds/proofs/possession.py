"""Judging folds: the holders of a segment vouch for one another, for true folds are a Reed-Solomon codeword.

Decides which folds agree. A fold that does not is no verdict yet: the publisher may have encoded wrongly, and only the bytes
tell (client/check/segment.py). Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

from collections.abc import Mapping

from dds.erasure.reed_solomon import decode


def agreeing(k: int, m: int, folds: Mapping[int, bytes]) -> frozenset[int]:
    """The indices whose folds lie on one codeword; none where no codeword was found that has more of them than any other can.

    Any k fit some codeword. Of a that agree either all are true, or at least a - k + 1 are false and made to fit.
    """
    indices = sorted(folds)
    for start in range(len(indices) if len(indices) > k else 0):
        word = decode(k, m, {index: folds[index] for index in (indices * 2)[start : start + k]}, indices)
        same = frozenset(index for index in indices if word[index] == folds[index])
        if 2 * len(same) >= len(indices) + k:
            return same
    return frozenset()
