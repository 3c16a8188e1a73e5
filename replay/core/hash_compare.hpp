// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Compares nodes or data directories ("sources") at the latest batch for which all have a state hash. The result is
/// "incomplete" if a source cannot be fully read, and "incompatible" if the sources differ in cluster, application or
/// first journal record.

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/format.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

// Encodes and decodes the GET /hash response. Pure functions.

/// Identifies the journal that a list of state hashes comes from. Rebuilding the program does not change it.
struct HashOrigin {
  ClusterId cluster;
  std::uint64_t application = 0;  ///< Application::digest(), or 0 if unknown.
  Digest genesis;                 ///< settings_digest(), or zero if unknown.
  friend bool operator==(const HashOrigin&, const HashOrigin&) = default;
};

struct HashResponse {
  HashOrigin origin;
  std::vector<Checkpoint> checkpoints;  ///< The most recent checkpoints, in batch order.
};

/// Returns JSON with schema lockstep.hash/2.
[[nodiscard]] std::string encode_hash_response(const HashResponse& page);

/// Parses the output of encode_hash_response(). Fails on any missing, malformed or out-of-order entry.
[[nodiscard]] Result<HashResponse> decode_hash_response(const std::string& body);

/// One source's checkpoints in batch order, or the error from loading them.
struct HashSource {
  std::string name;
  std::vector<Checkpoint> checkpoints;
  std::vector<std::uint64_t> closing;  ///< Batches of a stop or a start, which need not be checkpoints. Ascending.
  std::optional<Error> error;
  std::string lost = {};                  ///< Describes any unreadable part of the hash log.
  std::optional<HashOrigin> origin = {};  ///< Identifies the source's journal. May be set even after an error.
};

struct HashVerdict {
  enum class Kind { equal, diverged, incomplete, incompatible };
  Kind kind = Kind::incomplete;
  std::uint64_t batch = 0;                    ///< The batch compared.
  std::vector<std::optional<Checkpoint>> at;  ///< Each source's checkpoint at `batch`.
  /// One number per readable source. Sources with equal hashes share a number, and the largest group has number 0.
  std::vector<std::size_t> group;
  std::uint64_t last_equal_batch = 0;       ///< If the states differ: the last batch with equal hashes, or 0.
  std::uint64_t first_different_batch = 0;  ///< If the states differ: the first batch with different hashes.
  std::string reason;                       ///< Why the result is incomplete or incompatible.
};

/// Compares up to `at_batch`, or up to the latest common checkpoint by default.
[[nodiscard]] HashVerdict compare_hashes(const std::vector<HashSource>& sources, std::optional<std::uint64_t> at_batch);

}  // namespace lockstep
