# SPDX-License-Identifier: Apache-2.0
"""Builds the project template outside the tree with the installed SDK, as docs/reference/sdk.md describes.
tutorial_test.py covers Meson with an installed SDK."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from node import Node
from programs import build, compiler, root as source, sdk_prefix
from support import fails
from transcript import COMMAND, shell_output

STRICT = "-std=c++23 -O0 -Wall -Wextra -Werror"


def run(*command, **variables):
    environment = {**os.environ, "CXX": compiler, **variables}
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, f"{command} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


def new_project(work, prefix, path, *options):
    """Runs `lockstep new`. Returns the project directory and the commands that the tool suggests running next."""
    return work / path, json.loads(run(prefix / "bin/lockstep", "new", work / path, "--json", *options))["next"]


def run_page(pkg_config_path, page, folder):
    """Writes the source files shown on a documentation page to `folder`, and runs the block of commands on that page
    that builds them."""
    text = (source / page).read_text()
    for name, code in re.findall(r"```\w+\n// (\w+\.\w+)\n(.*?)```", text, re.DOTALL):
        (folder / name).write_text(code)
    commands = re.search(r"(?m)^    \$\(pkg-config .+\n(    .+\n)+", text)[0]
    for command in commands.replace("g++", f"{compiler} {STRICT}").replace("-O2", "").splitlines():
        run("env", "-C", folder, "sh", "-c", command, PKG_CONFIG_PATH=pkg_config_path)


@pytest.fixture
def work(work):
    return Path(work)


@pytest.fixture
def prefix():
    return sdk_prefix()


@pytest.fixture
def pkg_config_path(prefix):
    return next(prefix.rglob("lockstep.pc")).parent


@pytest.mark.skipif("TEST_COVERAGE" in os.environ, reason="a build with line counters names the files of its counts")
def test_installed_files(work):
    prefix = shutil.copytree(sdk_prefix(), work / "copy")
    assert os.listdir(prefix / "include") == ["lockstep"]
    # Strip the debug information, which legitimately contains source paths. Nothing else may contain them.
    run("strip", "--strip-debug", prefix / "bin/lockstep", *prefix.rglob("*.a"), *prefix.rglob("*.so.0"))
    for file in filter(Path.is_file, prefix.rglob("*")):
        for path in (f"{build}/", f"{source}/base", "/.cache/"):
            assert path.encode() not in file.read_bytes(), f"{file} names {path}"


def test_the_notices_name_every_library(prefix):
    notices = (prefix / "share/licenses/lockstep/NOTICE").read_text().lower()
    libraries = set(re.findall(r"(?:dependency|subproject)\('(?:lib)?(\w+?)3?'", (source / "meson.build").read_text()))
    libraries |= json.loads((source / "tools/console/web/package.json").read_text())["dependencies"].keys()
    assert [name for name in libraries - {"threads"} | {"boost"} if name.lower() not in notices] == []


def test_project_names(work, prefix):
    (work / "stage").mkdir()
    for name, reason in {
        "class": "keyword",
        "co-await": "keyword",
        "time": "uses that name",
        "test": "uses that name",
        "Shop": "lower-case",
        "2go": "lower-case",
        "a--b": "lower-case",
        "stage": "exists",
    }.items():
        fails(2, [name, reason], str(prefix / "bin/lockstep"), "new", str(work / name))
    assert os.listdir(work) == ["stage"]


def test_a_meson_project_finds_a_prefix_with_a_space(work):
    prefix = shutil.copytree(sdk_prefix(), work / "my sdk")
    _, (change_directory, configure, *_) = new_project(work, prefix, "shop")
    run("sh", "-c", f"{change_directory} && {configure} && ninja -C build generated.stamp")


@pytest.mark.parametrize("system", ["meson", "cmake"])
def test_a_project_hardens_its_server(work, prefix, system):
    folder, (change_directory, configure, *_) = new_project(work, prefix, "shop", "--build", system)
    run("sh", "-c", f"{change_directory} && {configure}")

    commands = json.loads((folder / "build/compile_commands.json").read_text())
    (command,) = (each["command"] for each in commands if re.search(r"\bshop\.(p|dir)/counter", each["output"]))
    options = set(command.split())
    assert {"-fPIE", "-fstack-protector-strong", "-fstack-clash-protection", "-D_FORTIFY_SOURCE=2"} <= options
    assert {"-fcf-protection", "-mbranch-protection=standard"} & options


def test_cmake_project_and_pkg_config_client(work, pkg_config_path):
    prefix = shutil.copytree(sdk_prefix(), work / "my sdk")
    folder, (change_directory, configure, test, compile_server, _) = new_project(
        work, prefix, "shop", "--build", "cmake"
    )
    assert not (folder / "meson.build").exists()
    run("sh", "-c", f"{change_directory} && {configure} -DCMAKE_BUILD_TYPE=Debug && {test}", CXXFLAGS=STRICT)
    assert not (folder / "build/shop").exists()
    run("sh", "-c", f"{change_directory} && {compile_server}")
    assert "BIND_NOW" in run("readelf", "--dynamic", folder / "build/shop")

    run_page(pkg_config_path, "docs/reference/sdk.md", folder)
    shop, data = str(folder / "build/shop"), str(folder / "data")
    with Node(shop, data) as node:
        assert [run(folder / "client", str(node.port("listen"))) for _ in range(2)] == ["5\n", "10\n"]
        node.stop()
    stop = run(shop, "replay", "gdb", "--data", data, "--", "-nx", "-batch")
    assert "Counter::on" in stop, stop


def test_meson_subproject(work, prefix):
    """Compiles the application but does not link it, because that would build all of lockstep again."""
    folder, _ = new_project(work, prefix, "corner-shop")
    (folder / "subprojects").mkdir()
    (folder / "subprojects/lockstep").symlink_to(source)
    run(
        "meson",
        "setup",
        folder / "build",
        folder,
        "--buildtype=plain",
        "--force-fallback-for=lockstep",
        "-Dlockstep:console=disabled",
    )
    run("ninja", "-C", folder / "build", "corner-shop.p/main.cpp.o")


@pytest.mark.parametrize(
    "header, macro, library",
    [("flatbuffers/base.h", "FLATBUFFERS_VERSION_MAJOR", "FlatBuffers"), ("fmt/format.h", "FMT_VERSION", "fmt")],
)
@pytest.mark.parametrize("used", ["actor", "client"])
def test_another_version_of_a_public_library_stops_the_build(work, prefix, header, macro, library, used):
    (work / "main.cpp").write_text(
        f"#include <{header}>\n#undef {macro}\n#define {macro} 1\n#include <lockstep/{used}.hpp>\n"
    )
    fails(
        1,
        [f"lockstep was built with {library} version"],
        *compiler.split(),
        "-std=c++23",
        f"-I{prefix}/include",
        "-M",
        "main.cpp",
    )


def test_another_flatc_stops_the_build(work, prefix):
    (work / "flatc").write_text("#!/bin/sh\necho flatc version 99.1.2\n")
    (work / "flatc").chmod(0o755)
    os.environ["PATH"] = f"{work}:{os.environ['PATH']}"
    fails(1, ["lockstep was built with FlatBuffers version", "99.1.2"], str(prefix / "bin/lockstep-flatc"), "any.fbs")


@pytest.mark.parametrize("name", ["Builder", "Create", "Traits", "Verify"])
def test_a_name_that_flatc_uses_is_explained(work, prefix, name):
    (work / "names.fbs").write_text(f"namespace shop; table {name} {{ id: int; }}")
    fails(1, [f"rename shop.{name}"], str(prefix / "bin/lockstep-flatc"), "names.fbs")


def test_private_libraries_share_no_symbol_with_an_application(prefix):
    symbols = run("nm", "--quiet", "--defined-only", "--extern-only", prefix / "lib/liblockstep.a")
    private = re.findall(r"_ZNK?(?:5boost|3CLI|8nlohmann)\S*", symbols)
    assert private and [name for name in private if not name.endswith(".lockstep")] == []


def test_a_binary_schema_has_the_large_defaults_of_an_included_schema(work, prefix):
    (work / "inner.fbs").write_text("table Inner { limit:ulong = 18446744073709551615; }")
    (work / "outer.fbs").write_text('include "inner.fbs"; table Outer { inner:Inner; } root_type Outer;')
    (work / "main.cpp").write_text("""#include <flatbuffers/reflection_generated.h>
        #include "outer_bfbs_generated.h"
        int main() {
          flatbuffers::Verifier verifier(OuterBinarySchema::data(), OuterBinarySchema::size());
          if (!reflection::VerifySchemaBuffer(verifier)) return 1;
          return reflection::GetSchema(OuterBinarySchema::data())->objects()->Get(0)->fields()->Get(0)->default_integer() != -1;
        }""")
    run(prefix / "bin/lockstep-flatc", "outer.fbs")
    run(*compiler.split(), "main.cpp")
    run("./a.out")


def test_actors_guide(work, pkg_config_path):
    run_page(pkg_config_path, "docs/guides/actors.md", work)
    (block,) = re.findall(r"(?s)```console\n(.*?)```", (source / "docs/guides/actors.md").read_text())
    with Node(str(work / "market"), str(work / "data")) as node:
        for command, expected in COMMAND.findall(block):
            assert shell_output(command.replace("7070", str(node.port("listen")))) == expected


def test_the_options_keep_an_unused_null_dereference(work, pkg_config_path):
    (work / "null.cpp").write_text(
        "int* volatile null; int main() { int* p = null; [[maybe_unused]] int unused = *p; }"
    )
    flags = run("pkg-config", "--cflags", "lockstep", PKG_CONFIG_PATH=pkg_config_path).split()
    run(*compiler.split(), "-O2", "-Werror", *flags, work / "null.cpp", "-o", work / "null")
    assert subprocess.run(work / "null").returncode < 0


def sdk_flags(pkg_config_path, *queries):
    return run("pkg-config", *queries, "lockstep", PKG_CONFIG_PATH=pkg_config_path).split()


def test_a_shared_library_that_ends_the_program_traps_with_each_linker(work, prefix, pkg_config_path):
    """CMake and Meson take the same options from pkg-config."""
    (work / "linked.c").write_text("#include <stdlib.h>\nvoid linked(void) { abort(); }")
    (work / "opened.c").write_text("#include <stdlib.h>\nvoid opened(void) { quick_exit(1); }")
    for name in "linked", "opened":
        run(*compiler.split(), "-x", "c", "-shared", "-fPIC", f"{name}.c", "-o", f"{name}.so")

    (work / "calls.fbs").write_text("namespace calls; table Linked {} table Opened {}")
    (work / "main.cpp").write_text("""#include <dlfcn.h>
        #include <lockstep/actor.hpp>
        #include <lockstep/test_kit.hpp>
        #include "calls_generated.h"
        extern "C" void linked();
        const auto opened = reinterpret_cast<void (*)()>(dlsym(dlopen("./opened.so", RTLD_NOW), "opened"));
        struct Caller {
          static constexpr auto name = "caller";
          using Accepts = lockstep::Accepts<calls::Linked, calls::Opened>;
          std::uint64_t unused = 0;
          void on(const calls::Linked&, lockstep::Context&) { linked(); }
          void on(const calls::Opened&, lockstep::Context&) { opened(); }
        };
        int main() {
          lockstep::TestKit<Caller> kit;
          kit.send<calls::Linked>(lockstep::ref<Caller>(1));
          kit.expect_trap(lockstep::TrapKind::aborted);
          kit.send<calls::Opened>(lockstep::ref<Caller>(1));
          kit.expect_trap(lockstep::TrapKind::aborted);
        }""")
    run(prefix / "bin/lockstep-flatc", "calls.fbs")
    run(*compiler.split(), "-std=c++23", *sdk_flags(pkg_config_path, "--cflags"), "-c", "main.cpp")

    libraries = sdk_flags(pkg_config_path, "--libs")
    for linker in "bfd", "gold", "lld", "mold":
        if shutil.which(f"ld.{linker}"):
            run(*compiler.split(), f"-fuse-ld={linker}", "-Wl,--gc-sections", "main.o", "./linked.so", *libraries)
            run("./a.out")


@pytest.fixture(params=[compiler, "clang++-22"])
def each_compiler(request):
    if request.param == compiler:
        return compiler.split()
    if not shutil.which(request.param):
        pytest.skip(f"{request.param} is not installed")
    return [request.param, run(f"{source}/scripts/install/clang_options.sh").strip()]


def test_the_sdk_leaves_the_macros_of_a_release_build_alone(work, pkg_config_path, each_compiler):
    def macros(code, *flags):
        (work / "user.cpp").write_text(code)
        return set(run(*each_compiler, "-std=c++23", "-DNDEBUG", *flags, "-dM", "-E", work / "user.cpp").splitlines())

    flags = sdk_flags(pkg_config_path, "--cflags")
    assert "#define NDEBUG 1" in macros("#include <lockstep/actor.hpp>", *flags)
    changed = {line.split()[1] for line in macros("") ^ macros("", *flags)}
    assert [name for name in changed if not name.startswith(("LOCKSTEP_", "__"))] == []


def test_the_sdk_adds_no_warning_and_no_debug_information(work, pkg_config_path, each_compiler):
    (work / "user.cpp").write_text("int f(int x) { return x; }")
    run(*each_compiler, "-Werror", "-c", work / "user.cpp", *sdk_flags(pkg_config_path, "--cflags"))
    assert b".debug_info" not in (work / "user.o").read_bytes()


def test_a_release_build_checks_the_index_of_a_message_vector(work, prefix, pkg_config_path):
    (work / "list.fbs").write_text("table List { items:[int]; }")
    (work / "main.cpp").write_text("""#include "list_generated.h"
        int main() { const int empty[4] = {}; return reinterpret_cast<const flatbuffers::Vector<int>*>(empty)->Get(1); }""")
    run(prefix / "bin/lockstep-flatc", "list.fbs")
    run(*compiler.split(), *STRICT.split(), "-DNDEBUG", "main.cpp", *sdk_flags(pkg_config_path, "--cflags"))
    assert "i < size()" in subprocess.run("./a.out", capture_output=True, text=True).stderr


def test_ubsan_links_and_reports_in_one_command(work, pkg_config_path, each_compiler):
    (work / "main.cpp").write_text("int main(int count, char**) { int x = 2147483647; x += count; return x == 5; }")
    flags = sdk_flags(pkg_config_path, "--cflags", "--libs")
    run(*each_compiler, "main.cpp", *flags)
    assert "ubsan" not in run("ldd", "a.out")

    if subprocess.run([*each_compiler, "-fsanitize=undefined", "main.cpp"], capture_output=True).returncode != 0:
        pytest.skip("the runtime of UBSan is not installed")
    run(*each_compiler, "-fsanitize=undefined", "main.cpp", *flags)
    assert "signed integer overflow" in subprocess.run("./a.out", capture_output=True, text=True).stderr


def test_asan_reports_invalidated_references_with_the_installed_library(work, prefix, pkg_config_path):
    run(prefix / "bin/lockstep-flatc", f"{source}/actors/testing/test_messages.fbs")
    sources = f"{source}/test_kit/invalidation_test.cpp", f"{source}/tests/doctest_main.cpp"
    flags = sdk_flags(pkg_config_path, "--cflags", "--libs")
    run(*compiler.split(), "-std=c++23", "-g1", "-fsanitize=address", "-I.", *sources, *flags)
    run("./a.out")


def test_a_cmake_release_program_agrees_with_its_library_about_ndebug(work, prefix):
    (work / "risk.hpp").write_text("#ifndef NDEBUG\n#error NDEBUG is not defined\n#endif\n")
    (work / "main.cpp").write_text('#include "risk.hpp"\nint main() {}')
    (work / "CMakeLists.txt").write_text("""cmake_minimum_required(VERSION 4.4)
        project(firm CXX)
        find_package(lockstep REQUIRED)
        add_executable(app main.cpp)
        target_link_libraries(app lockstep::lockstep)""")
    run("cmake", "-B", "build", "-DCMAKE_BUILD_TYPE=Release", f"-DCMAKE_PREFIX_PATH={prefix}")
    run("cmake", "--build", "build")


def test_named_fields_have_the_defaults_of_a_linked_schema(work, pkg_config_path):
    (work / "real.fbs").write_text("""include "lockstep.fbs";
        table M { big:ulong = 18446744073709551614; low:byte = -3; half:float = 0.5; class:lockstep.Decimal2; }""")
    (work / "linked.fbs").symlink_to("real.fbs")
    (work / "defaults.cpp").write_text("""#include <lockstep/actor.hpp>
        #include "linked_generated.h"
        constexpr lockstep::Fields<M> m{};
        static_assert(m.big == UINT64_MAX - 1 && m.low == -3 && m.half == 0.5F);
        static_assert(std::same_as<decltype(std::declval<M>().class_()), lockstep::Fixed<2>>);""")
    flatc, flags = (
        run("pkg-config", query, "lockstep", PKG_CONFIG_PATH=pkg_config_path).split()
        for query in ("--variable=flatc", "--cflags")
    )
    run(*flatc, "-o", work, work / "linked.fbs")
    run(*compiler.split(), *STRICT.split(), "-fsyntax-only", *flags, work / "defaults.cpp")


def test_readme_example_with_plain_flatc(work, pkg_config_path):
    (code,) = re.findall(r"```cpp\n(.*?)```", (source / "README.md").read_text(), re.DOTALL)
    (work / "bank.cpp").write_text(code)
    options, flags = (
        run("pkg-config", query, "lockstep", PKG_CONFIG_PATH=pkg_config_path).split()
        for query in ("--variable=flatc_options", "--cflags")
    )
    (schema,) = re.findall(r"```fbs\n(.*?)```", (source / "README.md").read_text(), re.DOTALL)
    (work / "wallets.fbs").write_text(schema)
    run("flatc", *options, "-o", work, work / "wallets.fbs")
    run(*compiler.split(), *STRICT.split(), "-fsyntax-only", *flags, work / "bank.cpp")
