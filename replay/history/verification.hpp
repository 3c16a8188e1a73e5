// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <cstdint>
#include <nlohmann/json_fwd.hpp>
#include <string>

namespace lockstep {

/// States whether a replay reproduced what the node computed, according to the node's hash log.
struct Verification {
  enum class Verdict { equal, diverged, incomplete };
  Verdict verdict = Verdict::incomplete;
  std::uint64_t equal_up_to_batch = 0;
  std::uint64_t compared = 0;      ///< Number of recorded hashes that were compared.
  std::uint64_t not_recorded = 0;  ///< Number of checkpoints that have no recorded hash.
  std::string reason = {};         ///< Empty if the verdict is `equal`.
};

[[nodiscard]] const char* verdict_name(Verification::Verdict verdict);
void to_json(nlohmann::json& out, const Verification& verification);

}  // namespace lockstep
