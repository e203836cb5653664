"""Decides whether a new version of a backup is suspicious or partial, and which earlier versions are then held. No I/O.

A version is compared only with those of its own source. Source: docs/manual/backups.md, "Suspicious versions".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile
from statistics import median_low
from typing import Final, NamedTuple

from msgspec.structs import replace

from dds.primitives.hashing import tagged_hash
from dds.primitives.text import counted, printable
from dds.primitives.units import KIB, MIB, human_bytes
from dds.protocol.held_versions import is_only_partial, lacking_text
from dds.protocol.histories import History, Version
from dds.protocol.probes import Row, Texture, Turnover, busy_ranks, probe_findings, rows_of, turnover
from dds.protocol.rhythm import DAY_MS
from dds.wire.histories import (
    CUT_MARK,
    PARTIAL,
    RESTORED,
    REWRITTEN,
    SCRAMBLED,
    SMALLER,
    TORN,
    Findings,
    Hold,
    Paths,
    VersionNote,
)

ALL_PPM: Final = 1_000_000
SMALLER_PART: Final = 4  # a version that has lost 1/N of its files or bytes is much smaller, above these minimums
SMALLER_FILES_MIN: Final = 3
SMALLER_BYTES_MIN: Final = 64 * KIB
SHRINKING_MS: Final = 31 * DAY_MS  # smaller losses add up over this time
REWRITTEN_PPM_MIN: Final = 25_000
REWRITTEN_FILES_MIN: Final = 4
REWRITTEN_BYTES_MIN: Final = MIB  # of a folder with fewer files, if all of them are rewritten
SCRAMBLING_MS: Final = 42 * DAY_MS  # scrambled files add up over this time, which the default retention outlasts
RUINED_FILES_MIN: Final = 3
SCRAMBLED_PPM_MIN: Final = 200_000  # if they may have been edited or replaced on purpose
SCRAMBLED_FILES_MIN: Final = 8
USUAL_FACTOR: Final = 4
USUAL_VERSIONS_MIN: Final = 3  # with fewer, no rewrite is usual
USUAL_VERSIONS_MAX: Final = 15
PARTIAL_HOLDS_MAX: Final = 3  # besides the oldest
MISSED_BYTES: Final = 8
PATHS_RECORDED_MAX: Final = 5
PATH_CHARS_MAX: Final = 120
UNDONE: Final = "it is like an earlier version again, which has undone a suspicious change"


class Gaps(NamedTuple):
    """The paths that a run has not stored as they are. One that vanished meanwhile counts as deleted."""

    unreadable: Sequence[str] = ()
    torn: Sequence[str] = ()  # they changed while they were read


class _Doubt(NamedTuple):
    kind: str
    why: str
    good: Version | None


def judge_version(history: History, probe: Sequence[Row], gaps: Gaps) -> list[Version]:
    """Judge the newest version, and return the versions whose notes change; that one last."""
    content, new = history.newest
    own = history.earlier(history.newest)
    earlier = [each for each in own if each.note.is_judged] or own[:1]  # one that was not judged may be bad itself
    before = _findings(earlier[0]) if earlier else Findings()
    change = turnover(rows_of(before), probe)
    rewrites_ppm = (*before.rewrites_ppm, _ppm(change.rewritten, change)) if before.probe else ()
    found = replace(
        _with_gaps(probe_findings(probe), gaps),
        rewrites_ppm=rewrites_ppm[-USUAL_VERSIONS_MAX:],
        shrunk_ms=before.shrunk_ms,
        rewritten_ms=before.rewritten_ms,
        replaced_ms=before.replaced_ms,
    )
    doubts = list[_Doubt]()
    if _is_ruined(change) or _is_rewritten(change, before.rewrites_ppm, new.size_bytes):  # no number of nights makes ruin usual
        doubts.append(_rewrite(change, earlier[0]))
        found = replace(found, rewritten_ms=new.put_ms)
    elif slow := _slow_rewrite(earlier, probe, new.put_ms):
        is_replacement = slow.kind == REWRITTEN
        if not (is_replacement and _is_replacement_usual(earlier, new.put_ms)):
            doubts.append(slow)
        found = replace(found, rewritten_ms=new.put_ms, replaced_ms=new.put_ms if is_replacement else before.replaced_ms)
    since_ms = max(before.shrunk_ms, new.put_ms - SHRINKING_MS)
    recent = [*earlier[:1], *(each for each in earlier[1:] if each.note.put_ms >= since_ms)]
    if larger := next((each for each in recent if _is_smaller(new, each.note)), None):
        doubts.append(_Doubt(SMALLER, f"it has shrunk from {_size_text(larger.note)} to {_size_text(new)}", larger))
        found = replace(found, shrunk_ms=new.put_ms)
    if doubts and any(_is_restored(new, probe, each) for each in earlier[1:]):
        doubts = [each._replace(kind=RESTORED, why=UNDONE) for each in doubts]
    if found.lacking and found.missed != before.missed and not _were_lacking(gaps.unreadable, before):
        doubts.append(_Doubt(PARTIAL, lacking_text(found.lacking), next(iter(earlier), None)))
    new = replace(new, findings=found, doubt="; ".join(dict.fromkeys(each.why for each in doubts)))
    lost = max(0, earlier[0].note.files - new.files, earlier[0].note.files * change.gone // max(1, change.before)) if own else 0
    return [*_place_holds(own, new, doubts, lost), Version(content, new)]


def record_gaps(history: History, gaps: Gaps) -> Version:
    """For a run that has found the newest version again. It may lack other entries now, or none, if they were excluded."""
    content, note = history.newest
    doubt = "" if is_only_partial(note.doubt) and not gaps.unreadable else note.doubt
    return Version(content, replace(note, findings=_with_gaps(_findings(history.newest), gaps), doubt=doubt))


def _findings(version: Version) -> Findings:
    return version.note.findings or Findings()


def _with_gaps(findings: Findings, gaps: Gaps) -> Findings:
    digest = tagged_hash(b"dds/missed/v1", repr(sorted(gaps.unreadable)).encode())[:MISSED_BYTES] if gaps.unreadable else b""
    return replace(findings, missed=digest, lacking=_paths(gaps.unreadable), torn=_paths(gaps.torn), is_final=False)


def _paths(paths: Sequence[str]) -> Paths | None:
    """Those nearest to the top first, because they may be large folders."""
    first = map(printable, sorted(paths, key=lambda each: (each.count("/"), each))[:PATHS_RECORDED_MAX])
    cut = tuple(each if len(each) <= PATH_CHARS_MAX else each[:PATH_CHARS_MAX] + CUT_MARK for each in first)
    return Paths(len(paths), cut) if paths else None


def _were_lacking(paths: Iterable[str], before: Findings) -> bool:
    return before.lacking is not None and set(paths) <= set(before.lacking.first)


def _is_smaller(new: VersionNote, old: VersionNote) -> bool:
    lost_files = old.files - new.files
    lost_bytes = old.size_bytes - new.size_bytes
    is_fewer = lost_files >= SMALLER_FILES_MIN and lost_files * SMALLER_PART >= old.files
    is_less = lost_bytes >= SMALLER_BYTES_MIN and lost_bytes * SMALLER_PART >= old.size_bytes
    return is_fewer or is_less or new.size_bytes == 0 < old.size_bytes


def _is_rewritten(change: Turnover, earlier_ppm: Sequence[int], size_bytes: int) -> bool:
    is_all = change.rewritten == change.before and (change.before >= SMALLER_FILES_MIN or size_bytes >= REWRITTEN_BYTES_MIN)
    usual_ppm = median_low(earlier_ppm) if len(earlier_ppm) >= USUAL_VERSIONS_MIN else 0
    far_more_ppm = min(USUAL_FACTOR * usual_ppm, (usual_ppm + ALL_PPM) // 2)
    is_unusual = _ppm(change.rewritten, change) > max(REWRITTEN_PPM_MIN, far_more_ppm)
    return (is_all or change.rewritten >= REWRITTEN_FILES_MIN) and is_unusual


def _is_ruined(change: Turnover) -> bool:
    return change.ruined >= RUINED_FILES_MIN and _ppm(change.ruined, change) > REWRITTEN_PPM_MIN


def _is_scrambled(change: Turnover) -> bool:
    return change.scrambled >= SCRAMBLED_FILES_MIN and _ppm(change.scrambled, change) >= SCRAMBLED_PPM_MIN


def _rewrite(change: Turnover, good: Version) -> _Doubt:
    why = f"about {_percent(change.rewritten, change)} of its files were rewritten"
    if _is_ruined(change):
        return _Doubt(SCRAMBLED, f"{why}, and {_percent(change.ruined, change)} now look encrypted or blank", good)
    return _Doubt(REWRITTEN, why, good)


def _slow_rewrite(earlier: Sequence[Version], probe: Sequence[Row], put_ms: int) -> _Doubt | None:
    """Compare with the oldest recent version since the last suspicious change. Hold the last one without any damage."""
    if not earlier:
        return None
    before = _findings(earlier[0])
    since_ms = max(before.rewritten_ms, before.shrunk_ms, put_ms - SCRAMBLING_MS)
    recent = [*(each for each in reversed(earlier[1:]) if each.note.put_ms >= since_ms), earlier[0]]
    if not (recent := [each for each in recent if _findings(each).details]):
        return None
    probes = [rows_of(_findings(each)) for each in recent]
    busy = busy_ranks([*probes, probe])
    change = turnover(probes[0], probe, busy)
    if _is_ruined(change):
        kind, count = SCRAMBLED, change.ruined
    elif _is_scrambled(change):
        kind, count = REWRITTEN, change.scrambled
    else:
        return None

    def is_intact(at: int) -> bool:
        so_far = turnover(probes[0], probes[at], busy)
        return not (so_far.ruined if kind == SCRAMBLED else so_far.scrambled)

    good = recent[max(takewhile(is_intact, range(len(recent))))]
    days = counted(max(1, round((put_ms - good.note.put_ms) / DAY_MS)), "day")
    return _Doubt(
        kind, f"about {_percent(count, change)} of its files were rewritten in {days}, and look encrypted or blank", good
    )


def _is_replacement_usual(earlier: Sequence[Version], put_ms: int) -> bool:
    """Some folders steadily replace encrypted files. Their owner accepts that once, and hears no more while it goes on."""
    last_ms = _findings(earlier[0]).replaced_ms
    is_open = any(hold.since_ms == last_ms for each in earlier for hold in each.note.holds)
    rows = rows_of(_findings(earlier[0]))
    is_encrypted = 2 * sum(each.texture() == Texture.NOISE for each in rows) > len(rows)
    return bool(last_ms) and put_ms - last_ms <= 2 * SCRAMBLING_MS and not is_open and is_encrypted


def _is_restored(new: VersionNote, probe: Sequence[Row], good: Version) -> bool:
    """The version before a restore is held too, but a return to that one repeats the damage."""
    if all(each.kind in (PARTIAL, TORN, RESTORED) for each in good.note.holds) or _is_smaller(new, good.note):
        return False
    change = turnover(rows_of(_findings(good)), probe)
    return change.before > 0 and _ppm(max(change.gone, change.new), change) <= REWRITTEN_PPM_MIN


def _ppm(count: int, change: Turnover) -> int:
    return min(ALL_PPM, count * ALL_PPM // max(1, change.before))


def _percent(count: int, change: Turnover) -> str:
    return f"{_ppm(count, change) * 100 // ALL_PPM} %"


def _size_text(note: VersionNote) -> str:
    return f"{counted(note.files, 'file')} ({human_bytes(note.size_bytes)})"


def _place_holds(earlier: Sequence[Version], new: VersionNote, doubts: Sequence[_Doubt], lost: int) -> list[Version]:
    """Return those of the earlier versions that change."""
    is_torn = new.findings is not None and new.findings.torn is not None
    holds = {each.note.key: [hold for hold in each.note.holds if is_torn or hold.kind != TORN] for each in earlier}
    for key, kind in {good.note.key: kind for kind, _, good in reversed(doubts) if good is not None}.items():
        holds[key].append(Hold(kind, new.put_ms, new.doubt, lost))
    if is_torn and earlier and _findings(earlier[0]).torn is None:
        holds[earlier[0].note.key].append(Hold(TORN, new.put_ms, "files changed while they were read", 0))
    # A busy folder may lack other entries every night. Keep the oldest hold for that, and those after which most was lost.
    partial = sorted((hold for own in holds.values() for hold in own if hold.kind == PARTIAL), key=lambda hold: hold.since_ms)
    surplus = sorted(partial[1:], key=lambda hold: (hold.lost, hold.since_ms), reverse=True)[PARTIAL_HOLDS_MAX:]
    after = (Version(cid, note.with_holds(each for each in holds[note.key] if each not in surplus)) for cid, note in earlier)
    return [now for was, now in zip(earlier, after, strict=True) if now != was]
