// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Reads the manifest (the description of actor state and message types) that is stored with a program's data, and
/// checks that the running program matches it. Blocking and read-only.

#include <string>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "lockstep/application.hpp"
#include "lockstep/manifest.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {

/// Reads the manifest of an exported file, a snapshot file or of the newest release in a data directory.
[[nodiscard]] Result<Manifest> read_manifest(Disk& disk, const std::string& path);
/// Reads the manifest of one release in a data directory.
[[nodiscard]] Result<Manifest> read_manifest(Disk& disk, const std::string& directory, const Genesis& release);

/// Checks that `application` has the manifest whose digest is recorded in `genesis`. Otherwise fails with
/// ErrorCode::incompatible and lists the differences.
[[nodiscard]] Result<void> check_application(const Application& application, const Genesis& genesis, Disk& disk,
                                             const std::string& directory);

/// Fails if an actor reads a message that is in none of the program's schemas, because a later change to that message
/// could not be detected.
[[nodiscard]] Result<void> require_schemas(const Application& application);

}  // namespace lockstep
