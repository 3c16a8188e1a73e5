// SPDX-License-Identifier: Apache-2.0
#include "replay/history/verification.hpp"

#include <nlohmann/json.hpp>
#include <utility>

namespace lockstep {

void to_json(nlohmann::json& out, const Verification& verification) {
  constexpr const char* verdicts[] = {"equal", "diverged", "incomplete"};
  out = {{"verdict", verdicts[std::to_underlying(verification.verdict)]},
         {"equal_up_to_batch", verification.equal_up_to_batch}};
  if (!verification.reason.empty()) out["reason"] = verification.reason;
}

}  // namespace lockstep
