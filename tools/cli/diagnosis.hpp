// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Names the faults that need an operator, for `recover`. Changes nothing. Thread-safe.

#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "cluster/recovery/start_plan.hpp"
#include "journal/disk/disk.hpp"
#include "tools/cli/cluster_status.hpp"

namespace lockstep {

struct Fault {
  std::string kind;  ///< An identifier, such as "fenced".
  std::string description;
  std::vector<std::string> remedies;       ///< Sentences. A command to run is at the end of its sentence.
  std::string risk;                        ///< What the fault or a remedy may lose.
  std::vector<std::string> blockers = {};  ///< What must be put right before a remedy can work.
};

/// Returns the faults of a running cluster or standalone node, the most serious first. `admins` are the addresses to
/// put in the suggested commands, and may be empty.
[[nodiscard]] std::vector<Fault> diagnose(const ClusterReport& cluster, const std::vector<std::string>& admins);

/// Returns one sentence for each condition that is no fault, with its remedy if it has one.
[[nodiscard]] std::vector<std::string> remark_on(const ClusterReport& cluster, const std::vector<std::string>& admins);

struct DirectoryDiagnosis {
  std::vector<Fault> faults;
  /// Of a start with the same build as the last one. Unset if it depends on the settings or on the peers.
  std::optional<StartPlan> plan;
};

/// Returns the command that restores a node's state in a new standalone directory, from a snapshot that follows all
/// gaps of its journal.
[[nodiscard]] std::string restore_past_gaps_command(const std::string& snapshot, const std::string& data);

/// Returns what the files of a node show. Reads the whole journal. Fails if `data` is no data directory.
[[nodiscard]] Result<DirectoryDiagnosis> diagnose_directory(Disk& disk, const std::string& data);

}  // namespace lockstep
