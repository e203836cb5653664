"""Fuzzes the HTTP parsers with Atheris (libFuzzer). Needs Linux on x86-64."""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
FINDINGS = ROOT / ".tools" / "fuzz-findings"
TARGETS = ("responses", "requests", "headers")  # modules of this package
INPUT_BYTES_MAX = 1024  # a target expands its input where it needs more
INPUT_S_MAX = 30
PROCESS_MB_MAX = 1024


def passes(target, options, directory):
    command = [
        *(sys.executable, "-m", "tests.fuzz.worker", target, directory, options.replay or directory / "corpus"),
        *(f"-seed={options.seed}", f"-max_total_time={options.seconds}", f"-max_len={INPUT_BYTES_MAX}", "-len_control=0"),
        *(f"-timeout={INPUT_S_MAX}", f"-rss_limit_mb={PROCESS_MB_MAX}"),
        f"-artifact_prefix={FINDINGS}/{target}-",
    ]
    environment = os.environ | {"PYTHONHASHSEED": "0"}
    done = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    log = done.stdout.decode(errors="replace")
    if done.returncode:
        print(re.sub(r"(?m)^(#\d+\t|INFO: ).*\n", "", log), f"{target}: FAILED", sep="\n")
        if saved := re.search(r"Test unit written to (.*)", log):
            print(f'replay: make fuzz ARGS="--only {target} --replay {Path(saved[1]).relative_to(ROOT)}"')
        return False
    print(f"{target}: {'the input passes' if options.replay else summary(log)}")
    return True


def summary(log):
    assert "found LLVMFuzzerCustomMutator" in log
    inputs, edges = re.search(r"#(\d+)\s+DONE\s+cov: (\d+)", log).groups()
    return f"{inputs} inputs, {edges} edges of Python code"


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
