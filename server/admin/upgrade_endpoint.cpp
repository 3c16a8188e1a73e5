// SPDX-License-Identifier: Apache-2.0
#include "server/admin/upgrade_endpoint.hpp"

#include <nlohmann/json.hpp>
#include <sstream>

#include "base/decimal.hpp"
#include "base/json_text.hpp"

namespace lockstep {
namespace {

Result<void> start_upgrade(UpgradeAgent& agent, std::map<std::string, std::string>& parameters) {
  bool is_valid = true;
  const auto number = [&](const std::string& text) {
    const auto parsed = parse_decimal<std::uint32_t>(text);
    is_valid = is_valid && parsed.has_value();
    return parsed.value_or(0);
  };
  UpgradeRequest request{.attempt = number(parameters["attempt"]),
                         .release = number(parameters["release"]),
                         .is_dry_run = number(parameters["dry_run"]) != 0,
                         .max_pause_ms = number(parameters["max_pause_ms"]),
                         .timeout_ms = number(parameters["timeout_ms"])};
  std::istringstream without(parameters["without"]);
  for (std::string id; std::getline(without, id, ',');) request.without.insert(number(id));
  if (!is_valid || request.attempt == 0 || parameters.size() != 6)
    return fail(
        ErrorCode::usage,
        "/upgrade needs the numeric parameters 'attempt', 'release', 'dry_run', 'max_pause_ms' and 'timeout_ms', "
        "and a comma-separated list of member IDs in 'without'");
  return agent.request(std::move(request));
}

}  // namespace

std::string handle_upgrade_request(UpgradeAgent& agent, const ClusterClock& clock,
                                   std::map<std::string, std::string> parameters) {
  nlohmann::json page{{"schema", "lockstep.upgrade.request/1"}, {"error", ""}};
  if (parameters.size() == 1 && parameters.contains("cancel"))
    agent.cancel();
  else if (clock.status().ahead_ns > ClusterClock::tolerance_ns)
    page["error"] =
        "this node's clock is ahead of cluster time, so cluster time could jump when the next release starts; correct "
        "the clock, or run `lockstep clock accept` if it is right";
  else if (const auto started = start_upgrade(agent, parameters); !started)
    page["error"] = started.error().message;
  return json_text(page);
}

nlohmann::json upgrade_json(const UpgradeAgent& agent, StateMachine& state) {
  constexpr const char* phase_names[] = {"idle", "rehearsing", "rehearsed", "migrating", "activating", "abandoned"};
  const auto [progress, pause_ms] = agent.status();
  nlohmann::json page{{"phase", phase_names[static_cast<int>(progress.phase)]}};
  if (state.snapshots() != nullptr)
    page["has_snapshot"] = state.snapshots()->reply().last_index > state.genesis().frozen_batch;
  if (pause_ms) page["pause_ms"] = *pause_ms;
  if (progress.phase == UpgradePhase::idle) return page;
  page["attempt"] = progress.attempt;
  page["term"] = progress.term;
  page["plan"] = progress.plan;
  page["expected_pause_ms"] = progress.expected_pause_ms;
  page["reason"] = progress.reason;
  return page;
}

}  // namespace lockstep
