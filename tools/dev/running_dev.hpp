// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Finds the clusters that this user runs with `dev`, from the command lines of their nodes. Nothing is stored, so a
/// `dev` that was killed leaves nothing stale. Blocking; thread-safe.

#include <map>
#include <string>
#include <vector>

namespace lockstep {

/// Maps the directory of each cluster to the admin addresses of its running nodes.
[[nodiscard]] std::map<std::string, std::vector<std::string>> find_dev_clusters();

}  // namespace lockstep
