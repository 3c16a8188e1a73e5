# SPDX-License-Identifier: Apache-2.0
"""Builds the programs in tests/programs/libraries with the installed SDK, and checks docs/reference/libraries.md
and the recipe for Lua in docs/guides/existing-code.md."""

import json
import platform
from pathlib import Path

import pytest

from programs import compiler, root, sdk_prefix
from sdk_test import STRICT, run
from support import fails, run_json, serve

SOURCES = root / "tests/programs/libraries"


@pytest.fixture(scope="module")
def build(module_work):
    for schema in SOURCES.glob("*.fbs"):
        run(sdk_prefix() / "bin/lockstep-flatc", "-o", module_work, schema)

    def build_program(source, packages, *more):
        search_path = next(sdk_prefix().rglob("lockstep.pc")).parent
        flags = run("pkg-config", "--cflags", "--libs", "lockstep", *packages.split(), PKG_CONFIG_PATH=search_path)
        flags = flags.replace("-I/usr/include/", "-isystem/usr/include/").split()
        flags.append("-Wno-cpp")  # Debian's Abseil includes <ciso646>, which has a #warning.
        program = f"{module_work}/{source.stem}"
        run(*compiler.split(), *STRICT.split(), "-g", f"-I{module_work}", source, *more, *flags, "-o", program)
        return program

    return build_program


@pytest.fixture(scope="module")
def scene(build):
    return build(SOURCES / "scene.cpp", "eigen3 absl_flat_hash_map", "-lbox2d")


def step(scene, data, actor="scene/1", reads_clock=False):
    with serve(scene, data) as node:
        run(
            scene,
            "send",
            actor,
            "scene.Step",
            json.dumps({"reads_clock": reads_clock}),
            "--connect",
            node.addresses["listen"],
        )
        node.stop()


def test_common_libraries_run_beside_an_actor(build, module_work):
    run("protoc", f"-I{SOURCES}", f"--cpp_out={module_work}", "note.proto")
    packages = "absl_btree absl_flat_hash_map absl_statusor absl_str_format eigen3 protobuf spdlog"
    assert '"sum 12"' in run(build(SOURCES / "neighbours.cpp", packages, f"{module_work}/note.pb.cc"))


def test_tools_show_the_fields_of_value_types(scene, work):
    data = f"{work}/data"
    step(scene, data)
    step(scene, data)
    state = run_json(scene, "state", "show", "scene/1", "--data", data)["value"]
    assert state["wind"] == {"x": 4, "y": 8}
    assert state["ball"] == {"p": {"x": 0, "y": -0.5}, "q": {"s": 0, "c": 1}}
    assert state["points"] == [{"x": 1, "y": 2, "z": 3}] * 2
    assert state["trail"] == [{"x": 0, "y": 0}] * 2
    assert state["forces"] == [{"key": {"x": 1, "y": 2}, "value": {"x": 0, "y": -1}}]
    run(scene, "verify", "--replay", "--matrix", "--data", data)


def test_checked_mode_allows_only_the_declared_call(scene, work):
    checked = (scene, "verify", "--replay", "--checked", "--data")
    step(scene, f"{work}/data")
    run(*checked, f"{work}/data")
    step(scene, f"{work}/data", reads_clock=True)
    fails(1, ["read the clock (gettimeofday)", "ClockReader"], *checked, f"{work}/data")
    step(scene, f"{work}/strict", "strict/1")
    fails(1, ["b2Timer", 'allow_call("gettimeofday", "libbox2d", "REASON")'], *checked, f"{work}/strict")


@pytest.mark.skipif(platform.machine() != "x86_64", reason="lint reads only x86-64 code")
def test_lint_accepts_only_the_declared_library(scene):
    report = run_json(scene, "dev", "lint", status=1)

    def found(section, actor):
        return {
            (each["rule"], each["subject"]) for each in report[section] if f"{actor} on scene.Step" in each["handlers"]
        }

    assert found("findings", "scene") == {("clock", "gettimeofday")}
    assert ("import", "b2World::Step") in found("accepted", "scene") & found("findings", "strict")
    assert {rule for rule, subject in found("findings", "strict") if "absl" in subject} == {"hash-order"}


def test_lua_script_is_deterministic(build, work):
    quiz, data = build(SOURCES / "quiz.cpp", "lua5.4"), f"{work}/data"
    with serve(quiz, data) as node:
        send = (quiz, "send", "quiz.Quiz/1", "quiz.Award", "--connect", node.addresses["listen"])
        # All scores are equal, so the order of pairs() decides who leads.
        for player in "jihgfedcba":
            assert f'"{player}"' in run(*send, json.dumps({"player": player, "points": 1}))
        fails(5, ["trap exception"], *send, json.dumps({"player": "a", "points": -1}))
        assert '"b"' in run(*send, json.dumps({"player": "b", "points": 1}))
        node.stop()

    run(quiz, "verify", "--replay", "--matrix", "--data", data)
    if platform.machine() == "x86_64":
        run(quiz, "dev", "lint")


@pytest.mark.parametrize("listed", ["y, x", "x, x", "x, twice()"])
def test_wrong_declaration_stops_the_program(build, work, listed):
    source = Path(work, "wrong.cpp")
    source.write_text(f"""#include <lockstep/fields.hpp>
        struct Point {{ Point() {{}} float x, y; float twice() const {{ return 2 * y; }} }};
        LOCKSTEP_FIELDS(Point, {listed});
        int main() {{}}""")
    fails(1, ["LOCKSTEP_FIELDS(Point) lists", "is not the field at byte"], build(source, ""))
