// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Encodes and decodes the GET /hash response. Pure functions.

#include <cstdint>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/format.hpp"
#include "runtime/core/checkpoint.hpp"

namespace lockstep {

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
[[nodiscard]] std::string print_hash_response(const HashResponse& page);

/// Parses the output of print_hash_response(). Fails on any missing, malformed or out-of-order entry.
[[nodiscard]] Result<HashResponse> parse_hash_response(const std::string& body);

}  // namespace lockstep
