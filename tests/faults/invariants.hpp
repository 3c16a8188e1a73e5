// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Checks the journal's invariants after a fault. Single-threaded.
/// * Successful recovery returns all acknowledged batches unchanged, and no batch that was never appended.
/// * Failed recovery names the corrupt file and changes nothing.
/// * A second recovery gives the same result.
/// * A repair that reports success lets recovery succeed.
/// * A recovered journal accepts and keeps new batches.

#include <cstdint>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/batch.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::faults {

inline const std::string data_directory = "data";

struct Expectations {
  std::vector<BatchHeader> history;   ///< All appended batches, in order.
  std::uint64_t acknowledged = 0;     ///< Recovery must reach at least this index.
  std::uint64_t first_index = 1;      ///< The journal must start at or before this index.
  std::uint64_t unknown_batches = 0;  ///< Number of batches the journal may hold beyond those in `history`.
  bool may_reject = false;            ///< If true, recovery is allowed to fail, because corruption was injected.
  bool accept_tail = false;           ///< Lets recovery truncate a corrupt tail that may have been acknowledged.
  bool thorough = true;               ///< If true, also tests appends after recovery, or repair if recovery fails.
};

/// Returns the error for a violated invariant.
[[nodiscard]] std::unexpected<Error> violation(std::string what);

/// Runs journal recovery several times and checks the invariants. Returns an outcome such as "clean", "torn" or
/// "rejected: corrupt, repaired", or an Error describing the violation.
[[nodiscard]] Result<std::string> check_restart(MemoryDisk& disk, const Expectations& expected);

/// Reads the whole journal and compares each batch with `history`. Returns the last index.
[[nodiscard]] Result<std::uint64_t> read_all(MemoryDisk& disk, const Expectations& expected);

}  // namespace lockstep::faults
