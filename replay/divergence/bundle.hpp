// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A bundle holds what `replay bisect` needs from one member. It is a journal slice (journal/repair/slice.hpp) from the
/// last agreed snapshot, plus the file `evidence`. Bundles are subdirectories of the data directory. Blocking.

#include <cstdint>
#include <optional>
#include <string>

#include "replay/divergence/evidence.hpp"

namespace lockstep {

/// [cluster] evidence_bytes is at most 4 GiB, and the saved pages add up to twice that size.
inline constexpr std::uint64_t max_evidence_file_bytes = 13ULL << 30U;

[[nodiscard]] inline std::string evidence_path(const std::string& bundle) {
  return bundle + "/evidence";
}

/// Returns the path of the newest bundle in a data directory, or nullopt if it has none or is unreadable.
[[nodiscard]] std::optional<std::string> newest_bundle(const std::string& data);

/// Saves a bundle in the data directory and returns its path. Deletes all older bundles but one. The snapshot is a hard
/// link if possible. If the journal cannot be copied, fails but keeps the evidence.
[[nodiscard]] Result<std::string> save_bundle(const std::string& data, std::uint64_t batch, const Evidence& evidence);

/// Reads the evidence of a bundle. For a data directory, uses its first bundle that was saved at or after `batch`.
[[nodiscard]] Result<std::optional<Evidence>> read_bundle_evidence(const std::string& directory, std::uint64_t batch);

}  // namespace lockstep
