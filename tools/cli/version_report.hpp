// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The output of `--version`: the versions that decide which data directories, clients and peers a program accepts.

#include "lockstep/application.hpp"
#include "lockstep/run.hpp"

namespace lockstep {

/// Prints version and build details to stdout. `application` is null for the standalone tool.
void print_version_report(const Application* application, const Program& program, bool as_json);

}  // namespace lockstep
