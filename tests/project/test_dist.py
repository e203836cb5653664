"""`make dist` refuses faulty packages, and the wheel requires what its systems can install."""

import tarfile
import zipfile

import pytest
from packaging.requirements import Requirement

from release.dist import check_sdist, check_wheel
from setup import dependencies


def required(lines, system, machine):
    found = {"sys_platform": system, "platform_machine": machine}
    return {each.name: each.specifier for each in map(Requirement, lines) if not each.marker or each.marker.evaluate(found)}


@pytest.mark.parametrize(("system", "machine"), [("win32", "AMD64"), ("darwin", "arm64"), ("darwin", "x86_64")])
def test_the_wheel_built_on_linux_requires_elsewhere_what_a_build_there_would(system, machine):
    assert required(dependencies("linux", "glibc", "2.34"), system, machine) == required(dependencies(system), system, machine)


@pytest.mark.parametrize(
    ("system", "machine", "names"),
    [
        (("linux", "glibc", "2.28"), "x86_64", {"iroh"}),
        (("linux", "glibc", "2.36"), "aarch64", {"iroh"}),
        (("linux", "glibc", "2.36"), "riscv64", set()),
        (("linux", "musl", "1.2.5"), "x86_64", set()),
        (("win32",), "AMD64", {"iroh"}),
        (("darwin",), "arm64", {"iroh"}),
        (("darwin",), "x86_64", set()),
    ],
)
def test_the_libraries_for_routers_are_required_where_they_have_wheels(system, machine, names):
    assert required(dependencies(*system), system[0], machine).keys() & {"iroh", "miniupnpc"} == names


@pytest.mark.parametrize(
    ("held", "problem"),
    [([], r"lacks \['dds/page.css'\]"), (["dds/page.css", "harness/demo.py"], r"must not hold \['harness/demo.py'\]")],
)
def test_a_wheel_with_a_missing_or_extra_file_is_refused(tmp_path, held, problem):
    with zipfile.ZipFile(tmp_path / "a.whl", "w") as wheel:
        for name in held:
            wheel.writestr(name, "")
    with pytest.raises(SystemExit, match=problem):
        check_wheel(tmp_path / "a.whl", ["README.md", "src/dds/page.css", "src/dds/abci.proto"])


def test_an_sdist_without_a_tracked_file_is_refused(tmp_path):
    with tarfile.open(tmp_path / "a.tar.gz", "w:gz") as sdist:
        sdist.addfile(tarfile.TarInfo("a/README.md"))
    with pytest.raises(SystemExit, match=r"lacks \['LICENSE'\]"):
        check_sdist(tmp_path / "a.tar.gz", ["README.md", "LICENSE"])
