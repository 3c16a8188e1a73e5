// SPDX-License-Identifier: Apache-2.0
#include "replay/history/verification.hpp"

#include <nlohmann/json.hpp>
#include <utility>

namespace lockstep {

const char* verdict_name(Verification::Verdict verdict) {
  constexpr const char* names[] = {"equal", "diverged", "incomplete"};
  return names[std::to_underlying(verdict)];
}

void to_json(nlohmann::json& out, const Verification& verification) {
  out = {{"verdict", verdict_name(verification.verdict)}, {"equal_up_to_batch", verification.equal_up_to_batch}};
  if (!verification.reason.empty()) out["reason"] = verification.reason;
}

}  // namespace lockstep
