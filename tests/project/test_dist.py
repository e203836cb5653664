"""`make dist` refuses faulty packages, and each wheel requires what its systems can install."""

import tarfile
import zipfile

import pytest
from packaging.requirements import Requirement

from release.dist import check_sdist, check_tag, check_wheel
from setup import dependencies, pure_dependencies


def required(lines, system, machine, python="3.11"):
    found = {"sys_platform": system, "platform_machine": machine, "python_version": python}
    return {each.name: each.specifier for each in map(Requirement, lines) if not each.marker or each.marker.evaluate(found)}


@pytest.mark.parametrize(
    ("system", "libc", "machine"), [("win32", "", "AMD64"), ("darwin", "", "arm64"), ("linux", "musl", "x86_64")]
)
def test_the_pure_wheel_requires_what_a_build_on_that_system_would(system, libc, machine):
    assert required(pure_dependencies(), system, machine) == required(dependencies(system, libc), system, machine)


@pytest.mark.parametrize(
    ("system", "machine", "python", "names"),
    [
        (("linux", "glibc", "2.28"), "x86_64", "3.13", {"iroh", "miniupnpc"}),
        (("linux", "glibc", "2.36"), "aarch64", "3.14", {"iroh"}),
        (("linux", "glibc", "2.36"), "riscv64", "3.11", set()),
        (("linux", "musl", "1.2.5"), "x86_64", "3.11", set()),
        (("win32",), "AMD64", "3.11", {"iroh"}),
        (("darwin",), "arm64", "3.11", {"iroh"}),
        (("darwin",), "x86_64", "3.11", set()),
    ],
)
def test_the_libraries_for_routers_are_required_where_they_have_wheels(system, machine, python, names):
    assert required(dependencies(*system), system[0], machine, python).keys() & {"iroh", "miniupnpc"} == names


@pytest.mark.parametrize(
    ("held", "extensions", "problem"),
    [
        (["dds/_fast.abi3.so"], ["dds._fast"], r"lacks \['dds/page.css'\]"),
        (["dds/page.css"], ["dds._fast"], r"lacks \['dds/_fast.abi3.so'\]"),
        (["dds/page.css", "dds/_fast.abi3.so"], [], r"must not hold \['dds/_fast.abi3.so'\]"),
    ],
)
def test_a_wheel_with_a_missing_or_extra_file_is_refused(tmp_path, held, extensions, problem):
    with zipfile.ZipFile(tmp_path / "a.whl", "w") as wheel:
        for name in held:
            wheel.writestr(name, "")
    with pytest.raises(SystemExit, match=problem):
        check_wheel(tmp_path / "a.whl", ["README.md", "src/dds/page.css", "src/dds/_fast.c"], extensions)


def test_an_sdist_without_a_tracked_file_is_refused(tmp_path):
    with tarfile.open(tmp_path / "a.tar.gz", "w:gz") as sdist:
        sdist.addfile(tarfile.TarInfo("a/README.md"))
    with pytest.raises(SystemExit, match=r"lacks \['LICENSE'\]"):
        check_sdist(tmp_path / "a.tar.gz", ["README.md", "LICENSE"])


@pytest.mark.parametrize("audited", ["manylinux_2_38_x86_64", "linux_x86_64"])
def test_extensions_that_need_more_than_the_tag_promises_are_refused(audited):
    check_tag("manylinux_2_5_x86_64")
    with pytest.raises(SystemExit, match=audited):
        check_tag(audited)
