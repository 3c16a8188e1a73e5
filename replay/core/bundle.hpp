// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A bundle is a subdirectory of the data directory in which a member saves what `replay bisect` needs after a
/// divergence. It holds a copy of the journal since the last snapshot that the majority confirmed (see
/// journal/repair/slice.hpp). It also holds the file `evidence`, which records what recent handlers wrote and sent. All
/// functions block.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "replay/core/evidence.hpp"

namespace lockstep {

/// Size limit for reading an evidence file. The handler records take at most 4 GiB ([cluster] evidence_bytes), and the
/// saved arena pages take at most twice as much.
inline constexpr std::uint64_t max_evidence_file_bytes = 13ULL << 30U;

[[nodiscard]] inline std::string evidence_path(const std::string& bundle) {
  return bundle + "/evidence";
}

/// Returns the path of the newest divergence bundle in a data directory, or nullopt if it has none or is unreadable.
[[nodiscard]] std::optional<std::string> newest_bundle(const std::string& data);

/// Returns the paths of the bundles in a data directory, oldest first. For a bundle with evidence, returns its own
/// path.
[[nodiscard]] std::vector<std::string> bundles_in(const std::string& directory);

/// Saves the data needed to diagnose a divergence (a bundle) in a subdirectory of `data`, and returns its path. Keeps
/// only one earlier bundle, the newest. If the journal cannot be copied, still saves `evidence` (the record of recent
/// handler calls) but returns an error.
[[nodiscard]] Result<std::string> save_bundle(const std::string& data, std::uint64_t batch, const Evidence& evidence);

/// Saves a bundle without evidence, which holds the journal and the recorded hashes, and returns its path. Keeps an
/// existing bundle of `batch` instead.
[[nodiscard]] Result<std::string> save_journal_bundle(const std::string& data, std::uint64_t batch);

/// Reads the evidence file (the recording of recent handler calls) in the divergence bundle `directory`. If `directory`
/// is a data directory, uses its oldest bundle whose recording reaches `batch`. Returns nullopt if there is no such
/// file.
[[nodiscard]] Result<std::optional<Evidence>> read_bundle_evidence(const std::string& directory, std::uint64_t batch);

}  // namespace lockstep
