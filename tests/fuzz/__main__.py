"""Fuzzes the C extensions and the HTTP parsers with Atheris (libFuzzer), under AddressSanitizer and UndefinedBehaviorSanitizer.

Needs gcc and Linux on x86-64. Only coverage of Python code guides the search; gcov reports that of the C code.
"""

import argparse
import os
import re
import subprocess
import sys
import sysconfig
import tempfile
from importlib.util import find_spec
from pathlib import Path

import atheris

ROOT = Path(__file__).parents[2]
FINDINGS = ROOT / ".tools" / "fuzz-findings"
TARGETS = ("lanes", "tls", "responses", "requests", "headers")  # modules of this package
SOURCES = {"lanes": ROOT / "src/dds/primitives/_lanes.c", "tls": ROOT / "src/dds/transport/_bulk_tls.c"}
COMPILE = ("gcc", "-c", "-g1", "-fPIC", "--coverage", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")
INPUT_BYTES_MAX = 1024  # a target expands its input where it needs more
INPUT_S_MAX = 30
ALLOCATION_MB_MAX = 64
PROCESS_MB_MAX = 1024


def output(*command, cwd=None):
    return subprocess.check_output(command, cwd=cwd, text=True).strip()


def sanitized_environment():
    return os.environ | {
        # libFuzzer looks for a custom mutator only when it is loaded.
        "LD_PRELOAD": f"{atheris.path()}/asan_with_fuzzer.so {find_spec('atheris.custom_mutator').origin}",
        "PYTHONMALLOC": "malloc",  # Python's own allocator hides overruns
        "PYTHONHASHSEED": "0",
        # CPython does not free everything at exit.
        "ASAN_OPTIONS": "detect_leaks=0:quarantine_size_mb=32:malloc_context_size=2:allow_addr2line=1",
        "UBSAN_OPTIONS": "print_stacktrace=1",
    }


def passes(target, options, directory):
    if source := SOURCES.get(target):
        output(*COMPILE, "-I", sysconfig.get_path("include"), source, cwd=directory)
        # Without gcc's sanitizer library, whose own coverage hooks would hide libFuzzer's.
        output("gcc", "-shared", "--coverage", f"{source.stem}.o", "-o", f"{source.stem}.so", cwd=directory)
    command = [
        *(sys.executable, "-m", "tests.fuzz.worker", target, directory, options.replay or directory / "corpus"),
        *(f"-seed={options.seed}", f"-max_total_time={options.seconds}", f"-max_len={INPUT_BYTES_MAX}", "-len_control=0"),
        *(f"-timeout={INPUT_S_MAX}", f"-malloc_limit_mb={ALLOCATION_MB_MAX}", f"-rss_limit_mb={PROCESS_MB_MAX}"),
        *("-detect_leaks=0", f"-artifact_prefix={FINDINGS}/{target}-"),
    ]
    done = subprocess.run(command, cwd=ROOT, env=sanitized_environment(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    log = done.stdout.decode(errors="replace")
    if done.returncode:
        print(re.sub(r"(?m)^(#\d+\t|INFO: ).*\n", "", log), f"{target}: FAILED", sep="\n")
        if saved := re.search(r"Test unit written to (.*)", log):
            print(f'replay: make fuzz ARGS="--only {target} --replay {Path(saved[1]).relative_to(ROOT)}"')
        return False
    print(f"{target}: {'the input passes' if options.replay else summary(log, source, directory)}")
    return True


def summary(log, source, directory):
    assert "found LLVMFuzzerCustomMutator" in log
    inputs, edges = re.search(r"#(\d+)\s+DONE\s+cov: (\d+)", log).groups()
    if source is None:
        return f"{inputs} inputs, {edges} edges of Python code"
    report = output("gcov", "--no-output", *directory.glob("*.gcda"))
    return f"{inputs} inputs, " + re.search(rf"{source.name}'\n.*:(.*)", report)[1] + f" lines of {source.name}"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--seconds", type=int, default=8, help="for each target (default: %(default)s)")
    parser.add_argument("--only", choices=TARGETS)
    parser.add_argument("--seed", type=int, default=1, help="0 picks a random one (default: %(default)s)")
    parser.add_argument("--replay", type=os.path.abspath, metavar="FILE", help="run one saved input; needs --only")
    options = parser.parse_args()
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    if options.replay and not (options.only and os.path.isfile(options.replay)):
        parser.error("--replay needs --only and an existing file")
    FINDINGS.mkdir(parents=True, exist_ok=True)
    sys.stdout.reconfigure(line_buffering=True)
    results = []
    for target in [options.only] if options.only else TARGETS:
        with tempfile.TemporaryDirectory(prefix="dds-fuzz-") as directory:
            results.append(passes(target, options, Path(directory)))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
